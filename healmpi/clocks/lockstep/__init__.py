"""Lockstep: all ranks end each tick together, and a message arrives in the next one."""

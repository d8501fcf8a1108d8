"""Carries messages between ranks: within one process (local.py), over MPI or over TCP.

The transports in clocks/ implement `interface.Transport` from these parts.
"""

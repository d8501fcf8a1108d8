"""Processes, hosts and teams on this machine, for benchmarks and tests.

launching.py     starts processes with a deadline, alone or under mpirun
fork_server.py   saves those processes their imports
supervisor.py    forks the processes of a benchmark, kills them, and collects their reports
hosts.py         several hosts in network namespaces
linked_peers.py  real peers on those hosts
shrunk.py        a simulated team whose small model stands for a large one
"""

"""Processes, hosts and teams on this machine, for benchmarks and tests.

launching.py        starts processes with a deadline, alone or under mpirun
fork_server.py      saves those processes their imports
supervisor.py       forks the processes of a benchmark, kills them, and collects their reports
hosts.py            several hosts in network namespaces
firewalled_peer.py  the peer that firewalls.py starts on them
simulated.py        a simulated team with a default training
"""

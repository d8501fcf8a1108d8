"""Real time: ranks never wait for each other, and deadlines refer to the wall clock.

Each rank records what it has measured in the group `/ranks` of the results. Times are microseconds.

    late_p50_us, late_p99_us    how long after a deadline its nodes acted: median, 99th percentile
    late_most_us                the maximum of that
    blind_us                    the sum of all gaps of over 0.1 ms between its checks for messages
    blind_most_us               the longest of these gaps
    round_trip_us               the slowest round trip before the run
    round_trip_most_us          the slowest round trip up to the end of the run
    timeout_us                  the initial timeout for messages without a model
    messages_crossed            all messages from other ranks
    messages_held               those that were late because their rank was silent
    messages_late               the other late ones
    silent_us                   its longest silence, as most others saw it
    clock_offset_us             its clock against that of the first rank
    clock_error_us              the uncertainty of that offset
    clock_drift_us              how much that offset has changed during the run
"""

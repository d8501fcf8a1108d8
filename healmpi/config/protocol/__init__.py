"""The part of the configuration that says how nodes talk: topology, rule, averages and privacy.

It loads no data set, model, fault or simulated network. A Peer needs nothing else, and the
configuration of a run adds to it.

    catalogue      the classes that these options can name
    sections       the options
    needs          when they have an effect
    checks         which of them do not fit together
    configuration  resolves them, with draft, algorithm and averages of resolution/
"""

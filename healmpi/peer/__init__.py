"""A node of the benchmark around the user's own training loop (api/peer.py), with nobody in charge.

the user's thread    loop.py         copies the trained values out, and adds answers in
                     guard.py        with privacy: lets out only values that have their noise
                     budget.py       counts what that costs
a second thread      member.py       joins a team, and passes messages on
                     runner.py       runs the node by the wall clock
                     directory.py    the other peers: addresses, connections, who lives
                     envelope.py     the format of what peers send
                     contents.py     which messages a node can handle
                     post.py         carries the bytes; rank_post.py does so with MPI
a third, for a log   diary.py        writes what has happened
"""

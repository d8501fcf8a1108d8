"""Local SGD with an all-reduce: the rule, and the quorum that forms its groups."""

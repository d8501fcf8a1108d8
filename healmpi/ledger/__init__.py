"""The ledger: signed records of all averages, checks, and proofs of false ones (docs/ledger.md).

Its modules need the extra `ledger`, and are imported only by runs and commands that use it.
"""

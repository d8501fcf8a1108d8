"""The data sets that `data.dataset` names, and the base classes of custom ones.

Each declares its name, its options and its files, and imports its reader only when it is used.
"""

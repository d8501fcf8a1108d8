"""The version of healmpi."""

__version__ = "0.7.0"

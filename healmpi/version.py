"""The version of healmpi."""

__version__ = "0.6.0"

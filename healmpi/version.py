"""The version of healmpi."""

__version__ = "0.4.0"

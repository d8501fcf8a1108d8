"""The version of healmpi."""

__version__ = "0.3.0"

"""The version of healmpi."""

__version__ = "0.5.0"

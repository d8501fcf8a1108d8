"""The version of healmpi."""

__version__ = "0.2.0"

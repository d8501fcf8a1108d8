"""The configuration of a run: its sections, how it is resolved, and when two are the same."""

from healmpi.config.configuration import Config as Config

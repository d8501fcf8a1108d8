"""Errors that a user sees: one sentence that names what is wrong and what is allowed.

Any other exception is a bug in this package and keeps its traceback.
"""

from healmpi_analysis.results import Damage as Damage
from healmpi_analysis.results import ResultsError as AnalysisError  # noqa: F401
from healmpi_analysis.results import TooManyOpen as TooManyOpen
from healmpi_analysis.results import Unreachable as Unreachable

"""What follows from the options `rule.step` and `rule.control_variates` (docs/teams.md)."""

from typing import NamedTuple

from healmpi.peer.declared_options import AUTO, CONTROL_VARIATES, MEAN, SCALED, STEP, Table
from healmpi.settings import UsageError


class StepOptions(NamedTuple):
    """control_variates: None if the team decides."""

    step: str = AUTO
    control_variates: bool | None = None

    @staticmethod
    def given_in(table: Table) -> StepOptions:
        variates = CONTROL_VARIATES.value_in(table)
        return StepOptions(STEP.value_in(table), None if variates == AUTO else variates)

    def scales(self, keeps_mean: bool) -> bool:
        """keeps_mean: as in the Snapshot of the training."""
        return self.step == SCALED or (self.step == AUTO and not keeps_mean)

    def beside(self, obstacle: str) -> StepOptions:
        """Those of a team that allows neither option, such as a private one. Raises UsageError."""
        if self.step == SCALED:
            raise UsageError(STEP.name, SCALED, f"expected '{AUTO}' or '{MEAN}' {obstacle}")
        if self.control_variates:
            raise UsageError(CONTROL_VARIATES.name, True, f"expected false {obstacle}")
        return StepOptions(MEAN, control_variates=False)

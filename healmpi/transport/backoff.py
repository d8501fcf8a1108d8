"""How a rank waits for others: it polls, then yields its core, and then sleeps.

If ranks share cores, a rank that polled all the time would take the core from those that work.
A sleeping rank does not advance MPI's transfers, and delays each step of a collective operation. So
in a run that measures the network, a rank with a core of its own only yields.
"""

import os
import time

from healmpi.transport.interface import StepTimeout

POLLS, YIELDS = 2000, 100
"""Unsuccessful polls before a rank sleeps.

POLLS applies if a rank has a core of its own. If ranks share cores, YIELDS applies, and the rank
yields its core after each poll.
"""

LOOKS = 50
"""Unsuccessful polls before a rank turns to other work.

Such work takes milliseconds, while the next message usually arrives sooner.
"""

NAP_S, LONGEST_NAP_S = 20e-6, 1e-3


class Backoff:
    """Paces one wait: the caller polls, and calls `rest` after each unsuccessful poll.

    - shared: whether there are more ranks than cores
    - timeout_s: seconds after which `rest` raises StepTimeout
    - stays_awake: whether a rank with a core of its own yields instead of sleeping

    eager: number of unsuccessful polls before the caller needs to call `rest`
    """

    def __init__(self, shared: bool, timeout_s: float, rank: int, stays_awake: bool = False):
        self._sleeps = shared or not stays_awake
        self._shared, self._timeout_s, self._rank = shared, timeout_s, rank
        self.eager = 0 if shared else LOOKS
        self._begun = time.perf_counter()
        self.renew()

    def renew(self) -> None:
        """Poll without pauses again. Call this when something has arrived."""
        self._looks, self._nap_s = 0, NAP_S

    def rest(self) -> None:
        """Yield or sleep between two polls, if that is due. Raises StepTimeout."""
        self._looks += 1
        if self._shared and self._looks <= YIELDS:
            os.sched_yield()
        elif self._shared or self._looks > POLLS:
            self._check_deadline()
            if self._sleeps:
                time.sleep(self._nap_s)
                self._nap_s = min(2 * self._nap_s, LONGEST_NAP_S)
            else:
                os.sched_yield()

    def _check_deadline(self) -> None:
        if time.perf_counter() - self._begun > self._timeout_s:
            raise StepTimeout(
                f"rank {self._rank} has waited {self._timeout_s:g} s for the other ranks to "
                "finish a step; a rank is stuck, or is training for longer than "
                "limits.step_timeout_s allows"
            )

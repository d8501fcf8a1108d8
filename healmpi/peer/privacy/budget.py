"""The differential privacy budget of a peer, and the file that keeps it over restarts."""

import bisect
import json
import math
from pathlib import Path

from healmpi.files.atomic import sync_folder, write_whole
from healmpi.files.nesting import parse_json
from healmpi.learning.privacy.accounting import Spending, epsilon_of, noise_for
from healmpi.learning.privacy.options import PrivacySettings
from healmpi.settings import UsageError

FORMAT = "healmpi spent 1"


class Budget:
    """The privacy accountant of a peer, which counts the uses of the Gaussian mechanism.

    A use is one addition of noise: to a gradient in DP-SGD, or else to an update.

    - uses: the number of uses between two syncs. So many are written to the file in advance, so
      after a crash it never shows less than was spent
    - path: that file; None: nothing is stored
    - left: the number of uses that are still allowed, once `plan` has been called

    The constructor and the methods raise UsageError.
    """

    def __init__(self, settings: PrivacySettings, uses: int, path: Path | None):
        self._settings = settings
        self._uses = uses
        self._path = path
        self._stored = self._read()
        self._earlier = {} if self._stored is None else self._parse(self._stored)
        self._noise = 0.0
        self._rate = 0.0
        self._made = 0
        self._written = 0
        self.left = math.inf
        self._write(0)

    @property
    def epsilon(self) -> float:
        """The epsilon spent so far, including that from before a restart."""
        return self._epsilon(self._made)

    def plan(self, rate: float) -> float:
        """Return the noise multiplier for this sampling rate, and compute `left`."""
        settings = self._settings
        planned = self._settings.trainings * self._uses
        self._noise = noise_for(settings, rate, planned)
        self._rate = rate
        if settings.epsilon:
            rest = max(0, planned - self._earlier.get((self._noise, rate), 0))
            self.left = rest
            if self._epsilon(rest) > settings.epsilon:  # earlier starts had other options
                counts = range(1, rest + 1)
                self.left = bisect.bisect_right(counts, settings.epsilon, key=self._epsilon)
        return self._noise

    def require(self) -> None:
        """Raise UsageError if the budget is used up."""
        if not self.left:
            raise UsageError(
                f"the privacy budget is used up: this peer has spent {self.epsilon:.4g} of "
                f"privacy.epsilon = {self._settings.epsilon:g}, and learns no more. "
                "End your loop when `peer.has_budget` is false"
            )

    def spend(self) -> None:
        """Count one use of the mechanism. Call this before the noise is added."""
        self.require()
        if self._made >= self._written:
            self._write(self._made + int(min(self._uses, self.left)))
        self._made += 1
        self.left -= 1

    def close(self) -> None:
        """Remove the uses from the file that were written in advance and never made."""
        if self._written > self._made:
            self._write(self._made)

    def _history(self, more: int) -> list[Spending]:
        counts = dict(self._earlier)
        kind = (self._noise, self._rate)
        counts[kind] = counts.get(kind, 0) + more
        return [Spending(noise, rate, steps) for (noise, rate), steps in counts.items() if steps]

    def _epsilon(self, more: int) -> float:
        return epsilon_of(self._history(more), self._settings.delta)

    # The file.

    def _refusal(self, why: str) -> UsageError:
        return UsageError("spent", str(self._path), why)

    def _read(self) -> bytes | None:
        try:
            return self._path.read_bytes() if self._path else None
        except FileNotFoundError:
            return None
        except OSError as error:
            raise self._refusal(f"it cannot be read ({error.strerror})") from None

    def _parse(self, data: bytes) -> dict[tuple[float, float], int]:
        try:
            stored = parse_json(data)
            unit = stored["unit"]
            uses = [Spending(**fields) for fields in stored["uses"]]
            counts = {(use.noise, use.rate): use.steps for use in uses}
            are_distinct = len(counts) == len(uses)
            is_sound = stored["format"] == FORMAT and are_distinct and all(map(_is_possible, uses))
        except ValueError, KeyError, TypeError:
            is_sound = False
        if not is_sound:
            raise self._refusal("it is damaged, or no Peer has written it; expected a new name")
        if counts and unit != self._settings.unit:
            raise self._refusal(f"it counts for privacy.unit = {unit!r}; expected the same unit")
        return counts

    def _write(self, count: int) -> None:
        if self._path is not None:
            if self._read() != self._stored:
                raise self._refusal("something else has changed it; expected one for each peer")
            uses = [use._asdict() for use in self._history(count)]
            fields = {"format": FORMAT, "unit": self._settings.unit, "uses": uses}
            data = json.dumps(fields).encode()
            try:
                write_whole(self._path, data)
                self._stored = data
                sync_folder(self._path.parent)  # or a power failure could bring back the old file
            except OSError as error:
                raise self._refusal(f"it cannot be written ({error.strerror})") from None
        self._written = count


def has_uses(path: Path) -> bool:
    """Whether another peer's file may count anything."""
    try:
        return bool(parse_json(path.read_bytes())["uses"])
    except FileNotFoundError:
        return False
    except OSError, ValueError, KeyError, TypeError:
        return True


def _is_possible(use: Spending) -> bool:
    has_steps = type(use.steps) is int and use.steps > 0
    return 0 < use.noise < math.inf and 0 < use.rate <= 1 and has_steps

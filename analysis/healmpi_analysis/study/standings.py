"""Who ends best in each setting.

The best mean alone decides nothing: seeds differ. So the best algorithm is compared with each rival
by their paired difference, and its lead is *clear* if it is better than all of them.

An algorithm that has diverged with some seed is never the best, whatever its mean.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from healmpi_analysis import metrics
from healmpi_analysis.formatting import listed
from healmpi_analysis.groups import Group
from healmpi_analysis.paired.differences import BETTER, DIVERGED, compared
from healmpi_analysis.results.caveats import NO_VERDICT, hardly_averaged
from healmpi_analysis.study.settings import Setting

BEST, CLOSE, BEHIND = "best", "not clearly behind", "behind"


@dataclass(frozen=True, slots=True)
class Entry:
    """How a group ends in its setting.

    - standing: BEST, CLOSE, BEHIND, DIVERGED or NO_VERDICT; '' if it is not ranked
    - withheld: why there is no verdict, in a sentence
    """

    group: Group
    standing: str = ""
    withheld: str = ""


@dataclass(frozen=True, slots=True)
class Standings:
    """The entries of a setting, in the order of its groups."""

    setting: Setting
    entries: tuple[Entry, ...]

    def names(self, *standings: str) -> list[str]:
        """Return the algorithms that have one of these standings."""
        return [entry.group.variant for entry in self.entries if entry.standing in standings]

    @property
    def has_clear_lead(self) -> bool:
        return len(self.names(BEST)) == 1 and not self.names(CLOSE, DIVERGED, NO_VERDICT)


def standings_of(setting: Setting) -> Standings:
    """Rank the groups that have a score, and do not end at a goal."""
    ranked = [group for group in setting.groups if group.is_scored and not group.ends_at_goal]
    entries = {group.label: Entry(group) for group in setting.groups}
    if len(ranked) > 1:
        entries |= {entry.group.label: entry for entry in _ranked(setting, ranked)}
    return Standings(setting, tuple(entries.values()))


def _ranked(setting: Setting, groups: Sequence[Group]) -> list[Entry]:
    score = groups[0].runs[0].score
    finals = {group.label: metrics.mean_final_score(group.one_of_each_seed)[0] for group in groups}
    finite = [group for group in groups if np.isfinite(finals[group.label])]
    stable = [group for group in finite if not group.diverged]
    if not stable and any(group.diverged for group in groups):
        return [Entry(group, DIVERGED if group.diverged else NO_VERDICT) for group in groups]
    # The scores of nodes that train alone say nothing about their algorithm.
    fit = [group for group in stable if not hardly_averaged(group.side())] or stable or groups
    best = min(fit, key=lambda group: score.worsening(0.0, finals[group.label]))
    rivals = []
    for group in groups:
        if group is best:
            continue
        comparison = compared(setting, best, group)
        if comparison.withheld:
            standing = NO_VERDICT
        elif not np.isfinite(finals[group.label]):
            standing = BEHIND if finite else NO_VERDICT
        elif comparison.verdict == DIVERGED:
            standing = DIVERGED
        elif finals[group.label] == finals[best.label]:
            standing = BEST
        else:
            standing = BEHIND if comparison.verdict == BETTER else CLOSE
        rivals.append(Entry(group, standing, comparison.withheld))
    if all(rival.standing == NO_VERDICT for rival in rivals):
        return [Entry(best, NO_VERDICT, rivals[0].withheld), *rivals]
    return [Entry(best, BEST), *rivals]


def who_is_best(every: Sequence[Standings]) -> str:
    """Say who ends best most often, how often the subject does, and who cannot win.

    Returns '' if no setting has several algorithms to rank.
    """
    judged = [standings for standings in every if standings.names(BEST)]
    diverged = [*dict.fromkeys(name for standings in every for name in standings.names(DIVERGED))]
    barred = f"{listed(diverged)} cannot win where seeds have diverged." if diverged else ""
    if not judged:
        reasons = (entry.withheld for standings in every for entry in standings.entries)
        return next(filter(None, reasons), barred)
    contested = sum(bool(standings.names(BEST, DIVERGED, NO_VERDICT)) for standings in every)
    wins = Counter(name for standings in judged for name in standings.names(BEST))
    most = max(wins.values())
    winners = [name for name, count in wins.items() if count == most]
    clear = sum(one.has_clear_lead and one.names(BEST)[0] in winners for one in judged)

    ends = "each end" if len(winners) > 1 else "ends"
    sentence = f"{listed(winners)} {ends} best{_how_often(most, contested)}"
    if not clear:
        sentence += ", but without a clear lead"
    elif clear == most * len(winners):
        sentence += ", with a clear lead" if most == 1 else ", each time with a clear lead"
    else:
        sentence += f", with a clear lead in {clear}"
    subject = judged[0].setting.groups[0].variant
    if subject not in winners and contested > 1:
        sentence += f"; {subject} ends best in {wins[subject] or 'none'}"
    return f"{sentence}. {barred}".strip()


def _how_often(count: int, settings: int) -> str:
    if settings == 1:
        return ""
    if count < settings:
        return f" in {count} of {settings} settings"
    return " in both settings" if count == 2 else f" in all {count} settings"

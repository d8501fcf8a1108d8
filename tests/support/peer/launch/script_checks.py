"""Compares the lives of a launched program (script_runs.py) with its run alone.

No check depends on timing. A step is recognized by its rates, which no other of its training has.
"""

import signal
from collections import defaultdict
from dataclasses import dataclass, field

import pytest

KILLED = 128 + signal.SIGKILL

LOAD_THE_BEST = (
    "trainer.best_model/best",
    "trainer.early_stopping/model",
    "lightning.early_stopping/stopped",
)
"""A stage without steps follows these trainings, in which a team agrees on the best model."""


@dataclass
class Training:
    """Its rows. result: None if the script was killed before."""

    given: dict | None = None
    steps: list[dict] = field(default_factory=list)
    result: dict | None = None

    @property
    def changes(self):
        """The steps at which further tensors are trained, and so a stage begins."""
        trained = [{*step["trained"]} for step in self.steps]
        return [step for step in range(1, len(trained)) if trained[step] - trained[step - 1]]

    @property
    def repeated(self):
        """Only the script can make its changes again. These steps lead it there, and are dropped."""
        return {number for change in self.changes for number in (change - 1, change)}

    @property
    def moved(self):
        before, after = self.given["weights"], self.result["weights"]
        return {name for name in before if before[name] != after[name]}

    def number_of(self, step):
        rates = pytest.approx(step["rates"], rel=1e-9)
        numbers = [number for number, own in enumerate(self.steps) if own["rates"] == rates]
        assert len(numbers) == 1, f"{step['training']} alone has no step at {step['rates']}"
        return numbers[0]


def trainings_of(life):
    trainings = defaultdict(Training)
    for row in life.rows:
        if row["kind"] == "step":
            trainings[row["training"]].steps.append(row)
        elif row["kind"] in ("given", "result"):
            setattr(trainings[row["training"]], row["kind"], row)
    return dict(trainings)


def stages_of(alone):
    """For each stage, the name of its training."""
    stages = []
    for name, training in trainings_of(alone).items():
        stages += [name] * (1 + len(training.changes)) + [None] * (name in LOAD_THE_BEST)
    return stages


def notes_of(life, kind):
    return [row["value"] for row in life.rows if row["kind"] == kind]


def numbers_of(life, name, alone):
    """Which steps of this training the life has made."""
    steps = trainings_of(life).get(name, Training()).steps
    return [*map(trainings_of(alone)[name].number_of, steps)]


def check_same_bits(life, alone):
    """All weights, batches, rates and generators, at each step and after each training."""
    assert life.code == 0, life.err
    for row, expected in zip(life.rows, alone.rows, strict=False):
        assert row == expected
    assert len(life.rows) == len(alone.rows)
    assert life.files == alone.files
    assert [*life.saved] == [*range(len(stages_of(alone)))]


def check_course(lives, alone):
    """Together these lives make each step, and each keeps to the script's order and schedule."""
    expected = trainings_of(alone)
    for life in lives:
        assert life.code in (0, KILLED), life.err
        trainings = trainings_of(life)
        for name, training in trainings.items():
            numbers = numbers_of(life, name, alone)
            assert numbers == sorted({*numbers}), name
            for number, step in zip(numbers, training.steps, strict=True):
                assert step["trained"] == expected[name].steps[number]["trained"], (name, number)
            if training.result:
                assert training.moved == expected[name].moved, name
        if life.code == 0:
            assert [*trainings] == [*expected]
            assert notes_of(life, "fact") == notes_of(alone, "fact")
            assert max(life.saved) + 1 == len(stages_of(alone))

    for name, training in expected.items():
        made = {number for life in lives for number in numbers_of(life, name, alone)}
        assert made == {*range(len(training.steps))}, name


def check_one_history(lives, own=()):
    """All lives give each training the same weights, end it alike, and draw the same splits.

    - own: the names of tensors that may differ end with one of these
    """
    known = {}
    for row in (row for life in lives for row in life.rows if row["kind"] in ("given", "result")):
        weights = {name: bits for name, bits in row["weights"].items() if not name.endswith(own)}
        state = weights, row.get("generators")
        moment = row["training"], row["kind"]
        assert state == known.setdefault(moment, state), moment
    draws = [notes_of(life, "draw") for life in lives]
    for drawn in draws:
        assert drawn == max(draws, key=len)[: len(drawn)]


def check_beginnings(lives, alone):
    """Each training begins from the weights that the script gives it.

    A machine that joins may have a later model before it hears of the steps, so one is enough.
    """
    for name in trainings_of(alone):
        firsts = [trainings_of(life)[name] for life in lives if 0 in numbers_of(life, name, alone)]
        assert any(one.steps[0]["weights"] == one.given["weights"] for one in firsts), name


def check_best(lives):
    """Each model that a Trainer has loaded as the best is that of one machine's best checkpoint."""
    for answers in zip(*(notes_of(life, "is best") for life in lives), strict=True):
        assert any(answers)


def check_restarts(lives, alone):
    """The lives of one machine without a team. The last has ended well."""
    assert lives[0].rows == alone.rows[: len(lives[0].rows)]
    check_course(lives, alone)
    check_one_history(lives)
    check_beginnings(lives, alone)
    for count in range(1, len(lives)):
        _check_continued(lives[count], lives[:count], alone)
    for life in lives:
        check_best([life])
    assert lives[-1].code == 0, lives[-1].err
    assert lives[-1].files == alone.files


def _check_continued(life, earlier, alone):
    """It makes the steps that follow its checkpoint, and no others."""
    stages = stages_of(alone)
    saved = {stages[stage]: step for stage, step in earlier[-1].saved.items()}
    for name, training in trainings_of(life).items():
        expected = trainings_of(alone)[name]
        before = [trainings_of(one).get(name, Training()) for one in earlier]
        is_finished = any(one.result for one in before)
        first = len(expected.steps) if is_finished else saved.get(name, 0)
        numbers = numbers_of(life, name, alone)
        counted = [one for one in numbers if one >= first or one not in expected.repeated]
        due = [*range(first, len(expected.steps))]
        assert counted == (due if training.result else due[: len(counted)]), name

        if counted:
            made = [row for one in before for row in one.steps]
            _check_weights(training.steps[numbers.index(first)], made, expected)
        if name.startswith("trainer.stream"):
            batches = [expected.steps[number]["batch"] for number in numbers]
            assert [step["batch"] for step in training.steps] == batches


def _check_weights(step, made, expected):
    """A restart has the weights that one of the earlier lives has had at this step."""
    number = expected.number_of(step)
    compared = {*step["weights"]}
    if number in expected.changes and step["training"].startswith("own_loop"):
        # A loop shows its change only after the step, which the ended stage's tensors have made.
        compared -= {*expected.steps[number - 1]["trained"]}
    known = [row["weights"] for row in made if expected.number_of(row) == number]
    fits = [all(one[name] == step["weights"][name] for name in compared) for one in known]
    assert any(fits) or not known, (step["training"], number)


def check_team(machines, alone, has_all_files=True):
    """has_all_files: each has also those of the trainers, as it has been in each training."""
    lives = [life for machine in machines for life in machine.lives]
    check_course(lives, alone)
    check_one_history(lives, own=("num_batches_tracked",))  # integers are not averaged
    check_beginnings(lives, alone)
    check_best([machine.lives[-1] for machine in machines])
    models = {f"{name}.pt" for name in trainings_of(alone)}
    for machine in machines:
        check_one_history(machine.lives)
        last = machine.lives[-1]
        assert last.code == 0, last.err
        assert last.files == alone.files if has_all_files else last.files >= models

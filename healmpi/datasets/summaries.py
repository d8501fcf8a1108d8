"""The line that describes a data set, and its phrases. `name`, `labels` and `source` are as in Dataset."""

from collections.abc import Sequence

from healmpi.settings import plural

_SHOWN_LABELS = 10

_LONGEST_LABEL = 40


def first_of(names: Sequence[str], most: int = 5) -> str:
    """The first few names, as in 'a, b and 3 more'."""
    shown = ", ".join(names[:most])
    return f"{shown} and {len(names) - most} more" if len(names) > most else shown


def left_out(names: Sequence[str], most: int = 30) -> str:
    """The phrase that lists what is not used; '' if everything is."""
    return f"left out: {first_of(names, most)}" if names else ""


def summary(
    name: str,
    sizes: Sequence[int],
    shape: Sequence[int],
    labels: Sequence[str] = (),
    source: str = "",
) -> str:
    """One line that describes a data set in which each sample has one class.

    - sizes: number of samples of each class
    - shape: shape of a sample
    """
    classes = []
    for number, size in enumerate(sizes):
        label = str(labels[number] if labels else number)
        meaning = f" = {label[:_LONGEST_LABEL]}" if label != str(number) else ""
        classes.append(f"{number}{meaning} ({size})")
    contents = f"{shape_text(shape)}, {len(sizes)} classes: {first_of(classes, _SHOWN_LABELS)}"
    return line(name, sum(sizes), contents, source)


def line(name: str, samples: int, contents: str, source: str) -> str:
    """One printable line. contents: what a sample and its targets consist of."""
    text = f"{name}: {samples} samples of {contents}"
    if source:
        text += f"; {source}"
    return "".join(letter if letter.isprintable() else " " for letter in text)


def shape_text(shape: Sequence[int]) -> str:
    """The shape of a sample, as in '57 features' or '1 x 28 x 28 values'."""
    if len(shape) == 1:
        return plural(shape[0], "feature")
    return f"{' x '.join(map(str, shape))} values"


def numbers_text(count: int, are_flags: bool, labels: Sequence[str]) -> str:
    """Targets that are numbers, as in '2 numbers to predict: height, weight'."""
    text = f"{plural(count, 'binary label' if are_flags else 'number')} to predict"
    names = [label[:_LONGEST_LABEL] for label in labels]
    return f"{text}: {first_of(names, _SHOWN_LABELS)}" if names else text

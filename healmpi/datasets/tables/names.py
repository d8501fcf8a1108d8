"""The few things that the name of a column says."""

import re
import unicodedata

LABELS = frozenset(
    {
        *("label", "labels", "class", "classes", "target", "targets", "y", "species", "diagnosis"),
        *("outcome", "klasse", "etikett", "ziel", "clase", "etiqueta"),
        *("classe", "étiquette", "cible"),
    }
)
RIVALS = frozenset({"survived", "category", "kategorie"})
"""These are no labels by their name, but beside them `class` may be a feature, as on the Titanic."""

TEXTS = re.compile(r"(\w+ )?(text|sentence|review|tweet|message|sms|content|document|body)s?")
IDS = re.compile(r"(.* )?(id|uu?id|guid|index|idx|row ?names?|nr|no)\.?|unnamed: [\d.]+|#|")
GROUPS = re.compile(r"(.* )?(id|uu?id|guid)|client|(k|cv)? ?fold|train")
"""Columns that may say who has a sample, or to which part it belongs."""

FLAGS = re.compile(r"i[sn] ?(train(ing)?|test(ing)?|val(id(ation)?)?)")


def folded(name: str | int) -> str:
    """A name without letter case, and with spaces between its words."""
    return " ".join(str(name).replace("_", " ").casefold().split())


def words(name: str) -> str:
    """Like `folded`, and PassengerId has two words."""
    return folded(re.sub(r"(?<=[a-z])(?=[A-Z])", " ", name))


def spelling(text: str) -> str:
    """The same for texts that differ only in letter case or a last full stop."""
    return unicodedata.normalize("NFKC", text).casefold().rstrip(".")

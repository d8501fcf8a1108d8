"""Options of the data sets that have texts."""

from typing import Any

from healmpi.settings import option

CONTEXT = 64


def refuse_unused(settings: Any, why: str) -> None:
    """Raise UsageError if `context` or `tokenizer` is set. why: the end of the message."""
    for name, default in (("context", CONTEXT), ("tokenizer", "")):
        if getattr(settings, name) != default:
            raise settings.refusal(name, f"expected {default!r}{why}")


def text_option() -> Any:
    """The option `data.text`."""
    return option(
        "",
        "Tables: column with the texts to learn from, by name or number from 1; or a list of two for "
        "pairs of sentences. Other features are then left out. Empty: the only column of sentences "
        "called text or similar; else the only one, if texts are needed or no other feature is there.",
    )


def context_option() -> Any:
    """The option `data.context`."""
    return option(
        CONTEXT,
        "Texts: number of tokens per sample, for models that read tokens. Longer texts are cut into "
        "several samples for 'next-token', and truncated for other tasks.",
        low=1,
        high=1_000_000,
    )


def tokenizer_option() -> Any:
    """The option `data.tokenizer`."""
    return option(
        "",
        "Texts: folder, tokenizer.json file or name of a Hugging Face tokenizer, which is downloaded if "
        "necessary. Empty: in tables and 'leaf' that of model.pretrained; else each character is a "
        "token for 'next-token', and each word for other tasks.",
        path=True,
    )

"""Keeps the secrets of a URL out of messages.

Services put their tokens into the user, the path or the query, so only the host is shown.
"""

import base64
import re
from urllib.parse import quote, unquote, unquote_plus

HIDDEN = "..."

SHORT = 8
"""Shorter parts of a URL are hidden only as whole words, since other words can contain them."""

# A path has one slash after the colon if it was made from a URL.
_SCHEME = r"[a-z][a-z0-9+]{1,30}:/{1,2}"
_PARTS = re.compile(rf"({_SCHEME})(?:([^/?#]*)@)?([\w.:\[\]-]*)((?:[/?#][^@]*)?)", re.I)


def shown(url: str) -> str:
    """The scheme and the host of a URL. The host is left out if the URL is malformed."""
    if parts := _PARTS.fullmatch(url):
        scheme, user, host, rest = parts.groups("")
        return f"{scheme}{user and HIDDEN + '@'}{host}{rest.strip('/') and '/' + HIDDEN}"
    start = re.match(_SCHEME, url, re.I)
    return f"{start[0] if start else ''}{HIDDEN}"


def without_secrets(text: str, url: str = "") -> str:
    """A message in which each URL is reduced to its scheme and host.

    url: its other parts are hidden wherever they occur, since a server can repeat them
    """
    text = re.sub(rf"\b{_SCHEME}\S*[^\s'\"),;.]", lambda one: shown(one[0]), text, flags=re.I)
    for secret in sorted(_secrets(url), key=len, reverse=True):
        word = re.escape(secret)
        text = re.sub(word if len(secret) >= SHORT else rf"(?<!\w){word}(?!\w)", HIDDEN, text)
    return text


def _secrets(url: str) -> set[str]:
    """The parts of a URL beside its scheme and host, in each form in which they are sent."""
    parts = _PARTS.fullmatch(url)
    user, rest = (parts[2] or "", parts[4]) if parts else ("", url)
    rest = re.sub(r"(?<=[?&])\w+=(?=[^=&])", "", rest)  # the names in the query
    found = {*re.split(r"[/?#&=:;@]", f"{user}/{rest}")}
    found |= {form(one) for one in found for form in (unquote, unquote_plus)}
    found |= {quote(one, errors="replace") for one in found}
    if user:
        login = unquote(user if ":" in user else f"{user}:")
        found.add(base64.b64encode(login.encode(errors="replace")).decode())
    return found - {""}

"""Guesses what a person meant by a key prefix that is probably a mistake. Pure."""

import re
from typing import Final
from urllib.parse import unquote

from sos.base.names.leading_slash import without_leading_slash

_URL: Final = re.compile(r"(?P<scheme>s3a?|https?)://(?P<host>[^/]*)/?(?P<path>.*)", re.I | re.S)


def prefix_advice(prefix: str, bucket: str = "") -> str:
    """Return advice if ``prefix`` looks like a URL, a path or a pattern, and otherwise "".

    Keys can contain any text, so such a prefix is valid. ``bucket`` is the bucket, if it is known.
    """
    meant = prefix
    if url := _URL.fullmatch(prefix):
        mistake = "is not read as a URL"
        meant = url["path"]
        if url["scheme"].lower().startswith("http"):
            meant = unquote(meant.partition("?")[0])
            first, _, rest = meant.partition("/")
            if first == bucket and not url["host"].startswith(f"{bucket}."):  # path style
                meant = rest
    elif prefix.startswith("/"):
        mistake = "starts with a slash, unlike most keys"
    elif "*" in prefix:
        mistake = "is not a pattern, so its * matches only a *"
    else:
        return ""
    meant = without_leading_slash(meant.partition("*")[0])
    if not meant:
        advice = "for all keys, give no prefix"
    elif meant.endswith("/"):
        advice = f"write a folder as {meant}"
    else:
        advice = f"write it as {meant}"
    return f"the prefix {prefix!r} {mistake}: {advice}"

"""Says that a request has raised the cluster's feature level, which rules out a downgrade.

A node adds the rise to its response, and a client passes it to ``announce_rise``.
See docs/operating/upgrades.md.
"""

import re
import sys
from typing import Final

from sos.base.reporting.priorities import with_priority

# Both have the levels before and after, and the newest release that is ruled out: "16 20 0.7.0".
RAISED_LEVEL_FIELD: Final = "raised_level"  # in an admin reply
RAISED_LEVEL_HEADER: Final = "x-sos-raised-level"  # in an S3 response

# The feature level of each release. A cluster below all of them is being formed.
RELEASE_LEVELS: Final = {
    "0.2.0": 6,
    "0.3.0": 7,
    "0.4.0": 8,
    "0.5.0": 9,
    "0.6.0": 14,
    "0.7.0": 16,
    "0.8.0": 20,
    "0.9.0": 21,
}

_RISE: Final = re.compile(r"([0-9]{1,4}) ([0-9]{1,4}) ([0-9.]{1,20})")
_announced: set[str] = set()  # Several requests of one command can report the same level.


def last_release_lost(before: int, after: int) -> str:
    """Return the newest release that a rise of the level rules out, or "" if there is none."""
    if not min(RELEASE_LEVELS.values()) <= before < after:
        return ""
    return [release for release, level in RELEASE_LEVELS.items() if level < after][-1]


def encode_rise(before: int, after: int) -> str:
    """Return the value for a response, or "" if there is nothing to say."""
    release = last_release_lost(before, after)
    return release and f"{before} {after} {release}"


def announce_rise(encoded: object) -> None:
    """Warn on stderr if ``encoded`` is a result of ``encode_rise``. Any server may have sent it."""
    if not (isinstance(encoded, str) and (rise := _RISE.fullmatch(encoded))):
        return
    before, after, release = rise.groups()
    if after not in _announced:
        _announced.add(after)
        line = (
            f"sos: warning: the cluster's feature level rose from {before} to {after} during this "
            f"command, so it can no longer return to SOS {release} or an older release\n"
        )
        sys.stderr.write(with_priority(line, "warning", sys.stderr))

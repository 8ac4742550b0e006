"""Parses files of ``NAME=VALUE`` lines. Pure.

Shells, systemd, Docker and MinIO disagree about comments and quotes. The paths and passwords of
existing stores depend on how SOS reads a line, so a doubtful line is reported, not reinterpreted.
"""

import re
from collections.abc import Iterator
from typing import Final

# A name may end with the id of an event target, which can have dots and hyphens.
_ASSIGNMENT: Final = re.compile(r"\s*(?:export\s+)?(\w[\w.-]*)\s*=(.*)")
_WITHOUT_EFFECT: Final = re.compile(r"|[#;].*|set [-+]\w+|export(?:\s+[A-Z_0-9]+)+")
_QUOTED: Final = re.compile(r"""(["'])(.*)\1(?:\s+#.*)?""")
_DOUBTS: Final = {
    r"""(?!\s*["']).*\s#|\s*(["']).*\1\s+#.*\1\s*$""": "includes what looks like a comment",
    r"""\s*(?:[\u2018-\u201e]|(["'])(?!.*\1\s*(?:\s#.*)?$))""": "includes a quotation mark",
    r"""(?!\s*').*\$(?:\{\w+.*\}|\(.+\)|PATH\b)|\s*"?\$[A-Z_]+"?\s*$""": (
        "has a $ that nothing expands"
    ),
    r"""(?!\s*["']).*\s(?:\\\s*$|(?:MINIO|SOS)_\w+=)""": "runs into another assignment",
}


def parse_assignments(text: str) -> dict[str, str]:
    """Return the variables that the lines set."""
    assignments = filter(None, map(_ASSIGNMENT.fullmatch, text.split("\n")))
    return {found[1]: unquoted(found[2]) for found in assignments}


def unquoted(text: str) -> str:
    """Return the value that ``text`` stands for after an equals sign."""
    quoted = _QUOTED.fullmatch(text.strip())
    return text.strip() if quoted is None else quoted[2]


def doubtful_lines(text: str, *, of_others: bool = False) -> Iterator[str]:
    """Describe the lines that may not mean what was intended, without quoting their secrets.

    ``of_others`` selects the variables of other programs instead of SOS's and MinIO's.
    """
    for number, line in enumerate(text.split("\n"), 1):
        found = _ASSIGNMENT.fullmatch(line)
        if not (found or of_others) and not _WITHOUT_EFFECT.fullmatch(line.strip()):
            yield f"line {number} sets nothing: write NAME=VALUE, or begin a comment with #"
        elif found and found[1].startswith(("MINIO_", "SOS_")) != of_others:
            yield from (
                f"line {number}: the value of {found[1]} {doubt}: write the exact value in "
                "'single quotes', with nothing after it"
                for pattern, doubt in _DOUBTS.items()
                if re.match(pattern, found[2])
            )

"""Finds what a release declares, but no scenario was seen to use with success."""

import re

_WORDS = r"sos(?: [a-z][\w-]*)+"
# A label, the fact that declares something, and the fact that observes it. The group is the name.
_RULES = (
    ("route", r"declared route (.+)", r"route (.+?) \(.*\) -> 20[04] .*"),
    ("IAM action", r"declared action (\w+)", r"route POST /iam (\w+) \(.*"),
    ("setting", r"declared setting (\S+)", r"setting (\S+) from TOML"),
    (
        "command",
        rf"command (?!.* COMMAND \[ARGS\])({_WORDS}).*",
        rf"(?:exit(?=.* -> 0$)|json) ({_WORDS}) .*",
    ),
    ("JSON output of", rf"flag ({_WORDS}) --json.*", rf"json ({_WORDS}) .*\$(?:\[\])?\..*"),
)


def unobserved(facts):
    """Return one line for each gap in ``facts``."""

    def names(pattern):
        return {found[1] for fact in facts if (found := re.fullmatch(pattern, fact))}

    return [
        f"{label} {name}"
        for label, declared, observed in _RULES
        for name in sorted(names(declared) - names(observed))
    ]

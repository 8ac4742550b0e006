"""Selects the facts that the manual of a release shows."""

import re
import subprocess

from tests.support.cluster.nodes import REPOSITORY

_FOR_USERS = ("README.md", "docs/index.md", "docs/guides", "docs/operating", "docs/reference")


def manual_at(commit):
    """Return the text of the pages for users."""
    every_line = ["git", "grep", "-hI", "", commit, "--", *_FOR_USERS]
    return subprocess.check_output(every_line, cwd=REPOSITORY, text=True)


def names_in(text):
    """Return the names in the code spans and blocks of Markdown."""
    code = " ".join(re.findall(r"```.*?```|`[^`\n]+`", text, re.DOTALL))
    return {*re.findall(r"\w+(?:\.\w+)+", code), *re.findall(r"[\w-]+", code)}


def is_shown(fact, names):
    """Whether a manual with these ``names`` shows a fact.

    The reference lists every command, flag, setting, route, field of a request and metric. It names
    only some log events, and only some fields of replies.
    """
    if fact.startswith("event "):
        return fact.removeprefix("event ") in names
    if fact.startswith(("json ", "reply ")):
        path = fact.partition(" $")[2].partition(" ")[0]
        return names.issuperset(re.findall(r"[\w-]+", path))
    return True

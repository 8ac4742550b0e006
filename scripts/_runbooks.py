"""Turns the manual's runbooks into the JSON that the console's cluster page shows."""

from __future__ import annotations

import json
import posixpath
import re
from collections.abc import Iterator

PAGE = "docs/operating/runbooks.md"
TARGET = "sos/console/static/runbooks.json"


def runbooks_json(page: str) -> str:
    """Map each section's anchor to its title and paragraphs. `Code` and **bold** stay marked."""
    sections = re.findall(r"^### (.+)\n((?:(?!##).*\n)*)", page, re.MULTILINE)
    runbooks = {
        title.lower().replace(" ", "-"): {"title": title, "steps": list(_paragraphs(body))}
        for title, body in sections
    }
    return json.dumps(runbooks, indent=1, ensure_ascii=False) + "\n"


def _paragraphs(body: str) -> Iterator[str]:
    body = re.sub(r"^\|.*\n\|-.*\n", "", body, flags=re.MULTILINE)  # the heads of tables
    body = re.sub(r"\[([^]]+)\]\(([^)#]*)[^)]*\)", _link_as_text, body)
    for block in re.split(r"\n\n|\n(?=- |\|)", body):
        text = " ".join(block.split()).removeprefix("- ")
        if text.startswith("|"):
            first, *others = text.strip("| ").split(" | ")
            yield f"**{first}:** {' '.join(others)}"
        elif text:
            yield text


def _link_as_text(link: re.Match[str]) -> str:
    text, path = link.groups()
    if not path:
        return text
    return f"{text} (`{posixpath.normpath(posixpath.join(posixpath.dirname(PAGE), path))}`)"

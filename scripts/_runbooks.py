"""Turns the manual's runbooks into the JSON that the console's cluster page shows."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

PAGE = "docs/operating/runbooks.md"
TARGET = "sos/console/static/runbooks.json"
# The sections of neighbouring pages that messages cite as `sos help ANCHOR`.
_CITED = {
    "drives.md": ("when-the-data-directory-is-lost", "shared-disks", "two-drives"),
    "migration.md": ("profiles",),
    "recovery.md": (
        "what-is-safe",
        "damaged-data-directory",
        "lost-majority",
        "undo-a-recovery",
        "rolled-back-disks",
        "lost-blobs",
    ),
}


def runbooks_json(page: Path) -> str:
    """Map each section's anchor to its title and paragraphs. `Code` and **bold** stay marked."""
    sections = _sections(page, "###")
    for name, anchors in _CITED.items():
        found = _sections(page.with_name(name), "##+")
        sections |= {anchor: found[anchor] for anchor in anchors}

    def link_as_text(link: re.Match[str]) -> str:
        text, path, anchor = link.groups()
        if anchor in sections:
            return f"{text} (`sos help {anchor}`)"
        if not path:
            return text
        title = (page.parent / path).read_text(encoding="utf-8").partition("\n")[0].lstrip("# ")
        return f'{text} ("{title}" in the manual)'

    runbooks = {}
    for anchor, (title, body) in sections.items():
        text = re.sub(r"\[([^]]+)\]\(([^)#]*)#?([^)]*)\)", link_as_text, body)
        runbooks[anchor] = {"title": title, "steps": list(_paragraphs(text))}
    return json.dumps(runbooks, indent=1, ensure_ascii=False) + "\n"


def _sections(page: Path, marks: str) -> dict[str, tuple[str, str]]:
    found = re.findall(rf"(?m)^{marks} (.+)\n((?:(?!##).*\n)*)", page.read_text(encoding="utf-8"))
    sections = {}
    for heading, body in found:
        # An anchor is a released finding code, so a reworded heading names its old anchor.
        title, _, anchor = heading.removesuffix('"></a>').partition(' <a id="')
        sections[anchor or title.lower().replace(" ", "-")] = (title, body)
    return sections


def _paragraphs(body: str) -> Iterator[str]:
    body = re.sub(r"^\|.*\n\|-.*\n", "", body, flags=re.MULTILINE)  # the heads of tables
    body = re.sub(r"(?s)<!--.*?-->", "", body)
    body = re.sub(r"(?s)```\w*\n(.*?)```", _code_as_paragraphs, body)
    for block in re.split(r"\n\n|\n(?=- |\||\d\. )", body):
        text = " ".join(block.split()).removeprefix("- ")
        if text.startswith("|"):
            first, *others = text.strip("| ").split(" | ")
            yield f"**{first.rstrip('.')}:** {' '.join(others)}"
        elif text:
            yield text


def _code_as_paragraphs(block: re.Match[str]) -> str:
    lines = map(str.strip, block[1].replace("\\\n", "").splitlines())
    return "".join(f"\n\n`{line}`\n\n" for line in lines if line)

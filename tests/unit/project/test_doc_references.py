"""The pages and headings that code, alerts and `sos doctor` refer to exist."""

import re
from pathlib import Path

import pytest

from sos.status.doctor.runbooks import Runbook

ROOT = Path(__file__).parents[3]
_RUNBOOKS = "docs/operating/runbooks.md"
_SUFFIXES = {"", ".py", ".sh", ".yml", ".yaml", ".toml", ".json", ".service", ".conf", ".cfg"}
_REFERENCE = re.compile(
    r"""
    (?P<before>"[^"]+"(?:\ and\ "[^"]+")*\ in\ )?
    (?<![\w/.-])(?P<path>docs/[\w/.-]*\w)
    (?:\#(?P<anchor>[\w-]+) | (?<=\.md)(?:,\ |\ \()"(?P<after>[A-Z][^"]*)")?
    """,
    re.VERBOSE,
)


def _anchor(heading):
    """Return the anchor that a heading names, or else the one that MkDocs derives from it."""
    if named := re.search(r'<a id="(.+)"></a>', heading):
        return named[1]
    return re.sub(r"[\s-]+", "-", re.sub(r"[^\w\s-]", "", heading).strip().lower())


def _anchors(page, marks="#+"):
    prose = re.sub(r"(?ms)^ *```.*?^ *```", "", (ROOT / page).read_text())
    return {_anchor(heading) for heading in re.findall(rf"(?m)^{marks} (.+)$", prose)}


def _broken_references(text):
    """Return the cited paths and headings that do not exist. A citation may span lines."""
    broken = []
    for match in _REFERENCE.finditer(re.sub(r"\n\s*(?:# )?", " ", text)):
        path = match["path"]
        if not (ROOT / path).exists():
            broken.append(path)
            continue
        headings = [*re.findall(r'"([^"]+)"', match["before"] or ""), match["after"]]
        cited = filter(None, [match["anchor"], *map(_anchor, filter(None, headings))])
        broken += [f"{path}#{anchor}" for anchor in cited if anchor not in _anchors(path)]
    return broken


def test_alerts_and_findings_name_exactly_the_runbooks_that_exist():
    """A ``Finding`` cannot be built without a ``Runbook``, so the enum covers every finding."""
    rules = (ROOT / "deploy/alerts.yml").read_text().split("- alert: ")[1:]
    of_alerts = {rule.split()[0]: re.findall(r"(?m)^ +runbook: (\S+)$", rule) for rule in rules}

    assert [alert for alert, named in of_alerts.items() if len(named) != 1] == []
    named = {one for (one,) in of_alerts.values()} | {runbook.location for runbook in Runbook}
    assert named == {f"{_RUNBOOKS}#{anchor}" for anchor in _anchors(_RUNBOOKS, marks="###")}


@pytest.mark.parametrize("folder", ["sos", "scripts", "tests", "deploy"])
def test_cited_pages_and_headings_exist(folder):
    files = [
        file
        for file in sorted((ROOT / folder).rglob("*"))
        if file.is_file() and file.suffix in _SUFFIXES and file != Path(__file__)
    ]

    broken = [
        f"{file.relative_to(ROOT)}: {reference}"
        for file in files
        for reference in _broken_references(file.read_text(errors="replace"))
    ]

    assert files
    assert not broken, "\n".join(broken)


@pytest.mark.parametrize(
    ("text", "broken"),
    [
        ("See docs/nothing.md.", ["docs/nothing.md"]),
        ("See https://example.com/docs/nothing.md.", []),
        (f"See {_RUNBOOKS}#no-leader.", []),
        (f"See {_RUNBOOKS}#nothing.", [f"{_RUNBOOKS}#nothing"]),
        (f'# See {_RUNBOOKS},\n    # "No such heading".', [f"{_RUNBOOKS}#no-such-heading"]),
        (f'See "Nothing" and "No\nleader" in {_RUNBOOKS}.', [f"{_RUNBOOKS}#nothing"]),
    ],
)
def test_each_form_of_citation_is_checked(text, broken):
    assert _broken_references(text) == broken

"""The generated reference pages are current, and agree with what a running node exports."""

import importlib
import re
import shutil
import sys
from pathlib import Path

import pytest

from sos.base.features import LEVEL
from sos.catalog.schema.commands import COMMAND_REGISTRY
from tests.support.release.interface.facts import pinned

REPOSITORY = Path(__file__).parents[3]


@pytest.fixture
def reference(monkeypatch):
    monkeypatch.syspath_prepend(REPOSITORY / "scripts")
    module = importlib.import_module("reference")
    monkeypatch.setattr(module, "run_inside", lambda kind: None)

    def run(*arguments, root=REPOSITORY):
        monkeypatch.setattr(module, "ROOT", root)
        monkeypatch.setattr(sys, "argv", ["reference.py", *arguments])
        return module.main()

    return run


def test_pages_are_current_in_any_environment(reference, monkeypatch):
    monkeypatch.setenv("COLUMNS", "40")
    monkeypatch.setenv("SOS_ADMIN", "127.0.0.1:1")
    assert reference("--check") == 0, "run python3 scripts/reference.py"


def test_stale_page_is_named_and_then_rewritten(reference, tmp_path, capsys):
    pages = shutil.copytree(REPOSITORY / "docs", tmp_path / "docs")
    shutil.copytree(REPOSITORY / "sos/console/static", tmp_path / "sos/console/static")
    page = pages / "reference/metrics.md"
    current = page.read_text() + "\nA paragraph after the generated section.\n"
    stale = current.replace("sos_raft_term", "sos_renamed")
    page.write_text(stale)

    assert reference("--check", root=tmp_path) == 1
    assert re.findall(r"[\w-]+\.md", capsys.readouterr().out) == ["metrics.md"]
    assert page.read_text() == stale
    assert reference(root=tmp_path) == 0
    assert page.read_text() == current


def test_every_field_and_action_has_a_description(reference, capsys):
    """The generator exits if a declaration has no description."""
    assert reference("--api") == 0

    output = capsys.readouterr().out
    assert "| `lease_s` | integer | `300` |" in output
    assert "| `CreateUser` | **UserName**" in output


def test_new_command_must_say_what_raises_the_feature_level(reference, monkeypatch, capsys):
    monkeypatch.setitem(COMMAND_REGISTRY.levels, (127, 99), LEVEL)

    with pytest.raises(SystemExit):
        reference("--check")

    assert "needs an action for (tag, version) [(127, 99)]" in capsys.readouterr().err


def test_metrics_page_has_the_type_and_labels_of_every_released_metric():
    """The generator finds metrics in the source text, so it could miss or misread a declaration."""
    page = (REPOSITORY / "docs/reference/metrics.md").read_text()
    facts = set()
    for heading, section in re.findall(r"(?m)^## (\w+)s\n\n((?:- .*\n)+)", page):
        kind = heading.lower()
        for name, listed in re.findall(r"(?m)^- `(sos_\w+)(.*?)`", section):
            labels = ",".join(sorted(["process", *re.findall(r"\w+", listed)]))
            series = f"{name}_count" if kind == "histogram" else name
            facts |= {f"metric {name} is a {kind}", f"metric {series} has labels {labels}"}
    released = {fact for fact in pinned() if re.match(r"metric (?!\w+_(bucket|sum) )", fact)}
    assert released
    assert released - facts == set()

"""The generated reference pages are current, and agree with what a running node exports."""

import importlib
import re
import shutil
import sys
from pathlib import Path

import click
import pytest

from sos.cli.commands import sos
from sos.config.drive_paths import INSIDE_RESTORE
from sos.config.model import SETTINGS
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


def test_pages_give_the_types_of_fields_and_the_parameters_of_actions():
    routes = (REPOSITORY / "docs/reference/admin-api.md").read_text()

    assert "| `lease_s` | integer | `300` |" in routes
    assert "Reply: `hold` (string), `index` (integer)" in routes
    assert (
        "| `CreateUser` | **UserName**" in (REPOSITORY / "docs/reference/policies.md").read_text()
    )


def words_of(text):
    return set(re.findall(r"[\w-]+", text))


def test_every_flag_is_listed_with_its_command():
    page = (REPOSITORY / "docs/reference/command-line.md").read_text()
    settings = (REPOSITORY / "docs/reference/configuration.md").read_text()
    sections = {section.partition("\n")[0]: section for section in page.split("\n### ")}
    test_flags = {setting.option.flag for setting in SETTINGS if not setting.is_documented}
    commands = [("sos", sos)]
    for path, command in commands:
        if isinstance(command, click.Group):
            context = click.Context(command)
            names = command.list_commands(context)
            commands += [(f"{path} {name}", command.get_command(context, name)) for name in names]
            text = page
        else:
            text = sections[path].replace("configuration.md#settings", settings)
        options = [option for option in command.params if isinstance(option, click.Option)]
        flags = {flag for option in options for flag in (*option.opts, *option.secondary_opts)}
        assert flags - test_flags - words_of(text) == set(), path
    assert len(commands) > 100


def variables_in(source):
    """Find variables by their prefix, or by the way in which the source reads them."""
    name = r'"([A-Z][A-Z0-9_]*[A-Z0-9])"'
    found = set(re.findall(r'"((?:SOS|AWS|MINIO)_[A-Z0-9_]*[A-Z0-9])"', source))
    found.update(re.findall(rf"(?:environ\w*(?:\.\w+\(|\[)|getenv\(|envvar=){name}", source))
    found.update(re.findall(rf"{name} (?:not )?in (?:os\.)?environ", source))
    for arguments in re.findall(r"(?:\.(?:take|switch|secret)\(|\(variables, )([^()]*)\)", source):
        found.update(f"MINIO_{short}" for short in re.findall(name, arguments))
    if "IDENTITY_OPENID_{name}" in source:
        shorts = re.findall(rf"(?<!\.)take\({name}", source)
        found.update(f"MINIO_IDENTITY_OPENID_{short}" for short in shorts)
    return found


def test_every_variable_can_be_found_in_the_pages_for_users():
    variables = {setting.variable for setting in SETTINGS}
    for file in (REPOSITORY / "sos").rglob("*.py"):
        variables |= variables_in(file.read_text())
    internal = {setting.variable for setting in SETTINGS if not setting.is_documented}
    internal |= {INSIDE_RESTORE, "SOS_PORT"}  # Kubernetes sets the latter, and SOS ignores it.
    folders = ("guides", "operating", "reference")
    pages = [page for folder in folders for page in REPOSITORY.glob(f"docs/{folder}/*.md")]

    assert {"SOS_CONFIRM", "TERM", "MINIO_BROWSER", "MINIO_IDENTITY_OPENID_SCOPES"} <= variables
    assert variables - internal - words_of(" ".join(map(Path.read_text, pages))) == set()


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

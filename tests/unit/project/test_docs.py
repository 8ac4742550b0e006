"""The files, tests and scripts that the documentation names exist."""

import ast
import re
import subprocess
import sys
from pathlib import Path

from tests.support.mutants.definitions import MUTANTS

ROOT = Path(__file__).parents[3]
PAGES = [ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))]
SOURCES = [file for top in ("sos", "tests", "scripts") for file in (ROOT / top).rglob("*.py")]


def test_every_file_that_a_page_names_exists() -> None:
    """A module may be named by the end of its path. Other paths start at the repository's root."""
    paths = [file.as_posix() for file in SOURCES]
    missing = [
        (page, name)
        for page, name in _matches(r"`((?:[\w/]+/|test_)\w+\.py)\b")
        if not any(path.endswith(f"/{name}") for path in paths)
    ]
    missing += [
        (page, name)
        for page, name in _matches(r"[` ]((?:sos|tests|scripts|docs)/[\w/-]+(?:/|\.\w+))[`\s:]")
        if not (ROOT / name).exists()
    ]

    assert missing == []


def test_every_test_that_a_page_names_exists() -> None:
    text = "".join(file.read_text() for file in SOURCES if file.name.startswith("test_"))
    defined = set(re.findall(r"def (test_\w+)\(", text))
    named = _matches(r'(?:[`"]|::)(test_\w+)[`"\[]')

    assert named
    assert [(page, name) for page, name in named if name not in defined] == []


def test_index_links_to_every_page_for_users() -> None:
    linked = set(re.findall(r"\]\(([^)#]+)", (ROOT / "docs/index.md").read_text()))
    folders = ("guides", "operating", "reference")
    pages = {f"{page.parent.name}/{page.name}" for page in PAGES[1:] if page.parent.name in folders}

    assert pages - linked == set()


def test_every_promise_has_tests() -> None:
    """Each test in the table of promises names its promise, and the table lists its mutants."""
    text = (ROOT / "docs" / "contributing" / "promises.md").read_text()
    rows = re.findall(r"^\| (P\d+|-) \| .+? \| (.+) \| (.+) \|$", text, re.MULTILINE)

    assert {f"P{number}" for number in range(1, 47)} == {row[0] for row in rows} - {"-"}
    for number, tests, bugs in rows:
        named = re.findall(r"`([\w/.]+)::(\w+)`", tests)
        assert named
        for file, name in named:
            assert number == "-" or int(number[1:]) in _promises_of(file, name), (number, name)
        breaking = [mutant.name for mutant in MUTANTS if number in mutant.promises]
        assert [f"M{one}" for one in _numbers("M", bugs)] == breaking, number
    for file, name in re.findall(r"`([\w/.]+)::(\w+)`", text):
        _promises_of(file, name)


def test_documented_scripts_run_with_a_bare_python() -> None:
    """Each documented script starts with a bare Python, and installs its own packages."""
    bare = Path(sys.base_prefix) / "bin" / "python3"
    scripts = sorted({script for _, script in _matches(r"python3 (scripts/\w+\.py)")})

    assert "scripts/simulate.py" in scripts
    for script in scripts:
        done = subprocess.run([bare, ROOT / script, "--help"], capture_output=True, text=True)
        assert (done.returncode, done.stderr) == (0, ""), script


def _matches(pattern: str) -> list[tuple[str, str]]:
    """Each match of ``pattern`` in the documentation, with the path of its page."""
    return [
        (str(page.relative_to(ROOT)), match)
        for page in PAGES
        for match in re.findall(pattern, page.read_text())
    ]


def _promises_of(file: str, name: str) -> set[int]:
    """The promise numbers in a test's docstring."""
    tree = ast.parse((ROOT / "tests" / file).read_text())
    (test,) = (n for n in tree.body if isinstance(n, ast.FunctionDef) and n.name == name)
    return set(_numbers("P", ast.get_docstring(test) or ""))


def _numbers(letter: str, text: str) -> list[int]:
    """The numbers that follow ``letter``, with ranges such as "P1-P3" expanded."""
    ranges = re.findall(rf"\b{letter}(\d+)(?:-{letter}(\d+))?\b", text)
    return [n for first, last in ranges for n in range(int(first), int(last or first) + 1)]

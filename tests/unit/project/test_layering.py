"""Rules for the source that import-linter cannot express. The layers are in pyproject.toml."""

import ast
import re
from collections.abc import Iterator
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

SOS = Path(__file__).parents[3] / "sos"
IMPURE = frozenset(
    {
        *("time", "random", "secrets", "uuid", "os", "pathlib", "shutil", "tempfile", "fcntl"),
        *("asyncio", "socket", "ssl", "select", "signal", "threading", "concurrent", "subprocess"),
        *("http", "urllib.request", "logging", "contextvars", "locale", "platform", "mmap"),
    }
)
IMPURE_LIBRARIES = {"aiohttp", "click", "lmdb", "prometheus_client", "pysyncobj", "rich", "uvloop"}
# A pure module may be given a clock, but may not create one.
CLOCK_PROTOCOLS = frozenset({"Clock", "IdSource"})


def _name_of(path: Path) -> str:
    parts = path.relative_to(SOS.parent).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


MODULES = {_name_of(path): ast.parse(path.read_text()) for path in sorted(SOS.rglob("*.py"))}


def _is_pure(name: str) -> bool:
    """A module is pure if it is a rule of the state machine or its docstring says so."""
    docstring = ast.get_docstring(MODULES[name]) if name in MODULES else None
    return name.startswith("sos.catalog.rules") or bool(re.search(r"\bPure\b", docstring or ""))


def _runtime_nodes(tree: ast.AST) -> Iterator[ast.AST]:
    """Every node but those that only a type checker sees."""
    for child in ast.iter_child_nodes(tree):
        is_for_types = (
            isinstance(child, ast.If)
            and isinstance(child.test, ast.Name)
            and child.test.id == "TYPE_CHECKING"
        )
        if not is_for_types:
            yield child
            yield from _runtime_nodes(child)


def _impurities(name: str, tree: ast.Module) -> list[str]:
    """What of ``tree`` a pure module must not have."""
    found = []
    for node in _runtime_nodes(tree):
        if isinstance(node, ast.Import):
            found += [alias.name for alias in node.names if not _may_import(alias.name)]
        elif isinstance(node, ast.ImportFrom):
            assert node.module is not None
            names = [alias.name for alias in node.names]
            if node.module == "sos.base.timing.clock" and CLOCK_PROTOCOLS.issuperset(names):
                continue
            whole = [f"{node.module}.{one}" for one in names]
            are_modules = all(one in MODULES for one in whole)
            found += [
                one for one in (whole if are_modules else [node.module]) if not _may_import(one)
            ]
        elif isinstance(node, ast.Call):
            found += [text for text in [ast.unparse(node.func)] if _is_impure_call(text)]
    return [f"{name}: {what}" for what in found]


def _may_import(imported: str) -> bool:
    root = imported.split(".")[0]
    if root == "sos":
        return _is_pure(imported)
    return IMPURE.isdisjoint({root, imported}) and root not in IMPURE_LIBRARIES


def _is_impure_call(function: str) -> bool:
    return function in {"open", "input", "print"} or (
        function.split(".")[-1] in {"now", "utcnow", "today"} and "date" in function
    )


@pytest.mark.parametrize("name", sorted(name for name in MODULES if _is_pure(name)))
def test_pure_modules_are_pure(name: str) -> None:
    """No I/O, no clock, no randomness, no impure module of ours in a pure one."""
    assert not _impurities(name, MODULES[name])


@pytest.mark.parametrize(
    "text",
    [
        "import uuid",
        "import os.path",
        "from time import monotonic",
        "import urllib.request",
        "from sos.base.timing.clock import SystemClock",
        "from sos.base.timing.clock import Clock, SystemIds",
        "import sos.base.timing.clock",
        "from sos.host.storage import disk",
        "from sos.host.storage.disk import SystemDisk",
        "from sos.config.loader import load",
        "import lmdb",
        "from datetime import datetime\nx = datetime.now()",
        "import datetime\nx = datetime.date.today()",
        "x = open('file')",
    ],
)
def test_the_check_of_purity_sees(text: str) -> None:
    """The check itself: each of these makes a module impure."""
    assert _impurities("sos.example", ast.parse(text))


@pytest.mark.parametrize(
    "text",
    [
        "from sos.base.timing.clock import IdSource",
        "from sos.base import errors",
        "from sos.catalog.schema.model import BlobId",
        "from typing import TYPE_CHECKING\nif TYPE_CHECKING:\n    import socket",
        "from datetime import datetime\nx = datetime.fromtimestamp(0)",
        "from urllib.parse import quote",
    ],
)
def test_the_check_of_purity_allows(text: str) -> None:
    """And none of these."""
    assert not _impurities("sos.example", ast.parse(text))


def test_servers_read_the_wall_clock_only_through_the_injected_clock() -> None:
    """Tests must be able to set the time. Log lines and client programs use the real clock."""
    exempt = (
        "sos.base.timing.clock",
        "sos.base.reporting.telemetry",
        "sos.cli.",
        "sos.tools.checkers.prove.",
    )
    reads = re.compile(
        r"\btime\.(time|time_ns|gmtime|localtime)\(|date\w*\.(now|utcnow|today)\("
        r"|from time import .*\btime|import uuid|from uuid import (?!UUID\n)"
    )
    found = [name for name, tree in MODULES.items() if reads.search(ast.unparse(tree))]

    assert "sos.base.timing.clock" in found
    assert [name for name in found if not name.startswith(exempt)] == []


PACKAGES = sorted(_name_of(path) for path in SOS.glob("*/__init__.py"))
# An error of the client holds a ``Task``, and the module of that type raises these errors.
PACKAGES_WITH_A_CYCLE = frozenset({"sos.client"})


@pytest.mark.parametrize("package", sorted(set(PACKAGES) - PACKAGES_WITH_A_CYCLE))
def test_files_of_a_package_form_no_import_cycle(package):
    """Type imports and imports inside functions count too.

    import-linter finds only cycles between whole packages.
    """
    imports = {name: set() for name in MODULES if f"{name}.".startswith(f"{package}.")}
    for name, imported in imports.items():
        for node in ast.walk(MODULES[name]):
            if isinstance(node, ast.ImportFrom):
                whole = [f"{node.module}.{alias.name}" for alias in node.names]
                imported.update(one if one in MODULES else node.module for one in whole)
        imported.discard(name)  # A program may import its own module, to run outside __main__.

    assert any(imports.values())
    TopologicalSorter(imports).prepare()  # Its error names the cycle.


def test_nothing_is_unpickled() -> None:
    imports = re.compile(r"^\s*(import|from) (pickle|shelve|marshal)\b", re.MULTILINE)

    assert [name for name, tree in MODULES.items() if imports.search(ast.unparse(tree))] == []

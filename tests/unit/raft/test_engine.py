"""The version check of PySyncObj, and the parts of it that must be unreachable."""

import ast
from pathlib import Path

import pytest
from pysyncobj import syncobj

from sos.base.errors import StartRefused
from sos.raft import engine
from sos.raft.engine import RaftEngine, check_library

RAFT = Path(engine.__file__).parent


def test_the_installed_library_matches_the_pin() -> None:
    """The SHA-256 of ``syncobj.py`` matches, and every overridden name exists."""
    check_library()


def test_another_library_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """An upgrade must not go unnoticed."""
    monkeypatch.setattr(engine, "LIBRARY_SHA256", "0" * 64)

    with pytest.raises(StartRefused, match="pysyncobj"):
        check_library()


def test_a_missing_name_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """An override has no effect if the library does not use its name."""
    monkeypatch.setattr(engine, "LIBRARY_METHODS", ["noSuchMethod"])

    with pytest.raises(StartRefused, match="noSuchMethod"):
        check_library()


def test_every_hook_overrides_a_name_of_the_library() -> None:
    """Each ``_SyncObj__`` method of the subclass exists in the library and is checked at start."""
    methods = [name for name, value in vars(RaftEngine).items() if callable(value)]
    hooks = [name for name in methods if name.startswith("_SyncObj__")]

    assert len(hooks) >= 13
    assert all(hasattr(syncobj.SyncObj, name) for name in hooks)
    assert all(name.removeprefix("_SyncObj__") in engine.LIBRARY_METHODS for name in hooks)


def test_no_raft_module_imports_pickle() -> None:
    """P20: no module of the package imports pickle, and PySyncObj never unpickles a peer's
    bytes.
    """
    for path in RAFT.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Import | ast.ImportFrom):
                assert "pickle" not in ast.unparse(node), path

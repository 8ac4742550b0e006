"""Finds what depends on the operating system, in SOS and in the standard library."""

import ast
import importlib.util
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from types import SimpleNamespace
from typing import Final

_ROOT: Final = Path(__file__).resolve().parents[3]
POSIX_MODULES: Final = {"fcntl", "grp", "pty", "pwd", "resource", "termios", "tty"}
SYSTEM_MODULES: Final = POSIX_MODULES | {
    *("ctypes", "errno", "mmap", "os", "select", "selectors", "signal", "socket", "subprocess")
}


@dataclass(frozen=True, slots=True)
class Module:
    name: str
    path: Path
    text: str
    tree: ast.Module

    @property
    def is_linux_only(self) -> bool:
        """A module declares this with an assertion, after which mypy skips it on other systems."""
        assertions = (node.test for node in self.tree.body if isinstance(node, ast.Assert))
        return "sys.platform == 'linux'" in map(ast.unparse, assertions)


def read_modules() -> list[Module]:
    modules = []
    for path in sorted((_ROOT / "sos").rglob("*.py")):
        name = ".".join(path.relative_to(_ROOT).with_suffix("").parts).removesuffix(".__init__")
        text = path.read_text("utf-8")
        modules.append(Module(name, path, text, ast.parse(text)))
    return modules


def _statements(tree: ast.AST) -> Iterator[ast.AST]:
    """Like ``ast.walk``, but much faster, because it skips expressions."""
    yield tree
    for block in ("body", "orelse", "handlers", "finalbody", "cases"):
        for child in getattr(tree, block, ()):
            yield from _statements(child)


def imports_of(tree: ast.AST) -> Iterator[str]:
    """Yield the imported modules. For ``from a import b``, yield both ``a`` and ``a.b``."""
    for node in _statements(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module:
            yield node.module
            yield from (f"{node.module}.{alias.name}" for alias in node.names)


@cache
def names_on(platform: str, module: str) -> frozenset[str]:
    """Return the names that a standard module has on a system, according to mypy's stubs."""
    stubs = Path(importlib.util.find_spec("mypy").origin).parent / "typeshed" / "stdlib"
    stub = stubs / module / "__init__.pyi" if (stubs / module).is_dir() else stubs / f"{module}.pyi"
    system = SimpleNamespace(platform=platform, version_info=sys.version_info)
    return frozenset(_defined(ast.parse(stub.read_bytes()).body, system))


def _defined(statements: list[ast.stmt], system: SimpleNamespace) -> Iterator[str]:
    for statement in statements:
        match statement:
            case ast.If(test, body, orelse):
                holds = eval(ast.unparse(test), {"sys": system})
                yield from _defined(body if holds else orelse, system)
            case ast.FunctionDef(name) | ast.ClassDef(name):
                yield name
            case ast.AnnAssign(ast.Name(name)) | ast.Assign([ast.Name(name)]):
                yield name
            case ast.ImportFrom(names=aliases):
                yield from (alias.name for alias in aliases if alias.asname)

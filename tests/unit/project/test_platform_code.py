"""Platform code stays in sos/host, sos/net and the modules that declare themselves Linux-only."""

import ast
import re

import pytest

from tests.support.platforms.source import (
    POSIX_MODULES,
    SYSTEM_MODULES,
    imports_of,
    names_on,
    read_modules,
)

PLATFORM_MODULES = POSIX_MODULES | {"_winapi", "msvcrt", "uvloop", "winreg"}
# These exist everywhere, but name the system or act differently on one.
DIFFERING = {"sys.platform", "os.name", "platform.system", "os.fsync"}
POSIX_METHODS = {"add_signal_handler", "create_unix_connection", "create_unix_server"}


@pytest.fixture(scope="module")
def modules():
    return read_modules()


def _is_platform_name(dotted):
    module, _, name = dotted.partition(".")
    if module in PLATFORM_MODULES or dotted in DIFFERING:
        return True
    if module not in SYSTEM_MODULES | {"time"}:
        return False
    return len({name in names_on(each, module) for each in ("linux", "darwin", "win32")}) > 1


def _platform_code(tree, linux_only, is_guard=False):
    """Yield the platform code in ``tree``. A test of the system may guard a Linux-only import."""
    for node in ast.iter_child_nodes(tree):
        match node:
            case ast.Attribute(ast.Name("sys"), "platform") if is_guard:
                continue
            case ast.Import() | ast.ImportFrom():
                yield from filter(_is_platform_name, imports_of(node))
            case ast.Attribute(attr=name) if name in POSIX_METHODS:
                yield name
            case ast.Attribute(ast.Name(module), name) if _is_platform_name(f"{module}.{name}"):
                if module not in PLATFORM_MODULES:  # A variable may be called ``resource``.
                    yield f"{module}.{name}"
            case ast.Call(ast.Name("hasattr" | "getattr"), [ast.Name(module), *_]):
                if module in SYSTEM_MODULES:
                    yield ast.unparse(node)
            case ast.Call(ast.Attribute(attr="CDLL"), [ast.Constant(None)]):
                yield "the C library"
            case ast.Constant(str(text)) if re.match(r"/(proc|sys)(/|$)", text):
                yield text
        guards = isinstance(tree, ast.If) and node is tree.test and linux_only & {*imports_of(tree)}
        yield from _platform_code(node, linux_only, is_guard or bool(guards))


def test_platform_code_stays_in_host_and_net(modules):
    linux_only = {module.name for module in modules if module.is_linux_only}

    found = {
        f"{module.name}: {code}"
        for module in modules
        if not module.name.startswith(("sos.host.", "sos.net.")) and not module.is_linux_only
        for code in _platform_code(module.tree, linux_only)
    }

    assert not found, "\n".join(sorted(found))


def test_portable_modules_load_no_linux_only_module(modules):
    linux_only = {module.name for module in modules if module.is_linux_only}

    found = {
        f"{module.name}: {imported}"
        for module in modules
        for statement in module.tree.body
        if module.name not in linux_only and isinstance(statement, ast.Import | ast.ImportFrom)
        for imported in linux_only.intersection(imports_of(statement))
    }

    assert not found, "\n".join(sorted(found))
    assert "sos.node.supervisor" in linux_only


@pytest.mark.parametrize(
    "text",
    [
        "import fcntl",
        "from os import pread",
        "from sys import platform",
        "os.fsync(1)",
        "os.O_BINARY",
        "signal.SIGKILL",
        "socket.AF_UNIX",
        "hasattr(os, 'fork')",
        "ctypes.CDLL(None)",
        "open(f'/proc/{pid}/stat')",
        "loop.add_signal_handler(2, stop)",
        "if sys.platform == 'linux':\n    import portable",
        "if sys.platform == 'linux':\n    import supervisor\n    os.fork()",
    ],
)
def test_the_check_sees(text):
    assert list(_platform_code(ast.parse(text), {"supervisor"}))


@pytest.mark.parametrize(
    "text", ["os.getpid()", "resource.name", "if sys.platform == 'linux':\n    import supervisor"]
)
def test_the_check_allows(text):
    assert not list(_platform_code(ast.parse(text), {"supervisor"}))

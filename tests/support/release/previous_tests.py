"""Unpacks the previous release's tests and their support code beside the current ``sos``.

The tree has none of that release's product code, so its nodes and commands are the current build.
"""

import re
import subprocess

from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.releases import unpack

_COMMIT = (REPOSITORY / "tests/upgrade/previous").read_text().split()[1]
_IMPORT = re.compile(r"^from (sos\b[\w.]*) import (\([^)]*\)|[\w, ]+)", re.MULTILINE)
_DOTTED_NAME = re.compile(r"\bsos(?:\.\w+)+")
# A file assembles a server itself, or takes over that fixture from another test module.
_OWN_SERVER = re.compile(
    r"tests\.support\.s3\.endpoint|^endpoint\b.* = \w+\.endpoint\b", re.MULTILINE
)
# The Python API, the command line with its errors, and what it takes to call the admin port.
_ENTRY_POINTS = {
    "sos",
    "sos.base.errors",
    "sos.client",
    "sos.testing",
    "sos.cli.commands",
    "sos.cli.main",
    "sos.admin.client",
    "sos.net.address",
}


def build_tree(tree):
    unpack(_COMMIT, tree, "tests", "scripts", "docs", "deploy", "pyproject.toml")
    (tree / "sos").symlink_to(REPOSITORY / "sos")


def is_black_box(path):
    """Whether a test file imports only entry points, and assembles no server from internals."""
    source = path.read_text()
    modules = {module for module, _ in _IMPORT.findall(source)}
    return modules <= _ENTRY_POINTS and not _OWN_SERVER.search(source)


def adapt_imports(tree):
    """Follow the modules that Git sees as renamed. A name that is gone fails where it is used.

    The support code imports many internals that no black-box test needs.
    """
    renamed = _renamed_modules()

    def import_each_name(statement):
        lines = []
        for name, alias in re.findall(r"(\w+)(?: as (\w+))?", statement[2]):
            module = renamed.get(statement[1], statement[1])
            path = renamed.get(f"{statement[1]}.{name}", f"{module}.{name}")
            parent, _, child = path.rpartition(".")
            lines.append(f"try: from {parent} import {child} as {alias or name}")
            lines.append("except ImportError: pass")
        return "\n".join(lines)

    def rewrite(found):
        return import_each_name(found) if found[1] else renamed.get(found[0], found[0])

    import_or_name = re.compile(f"{_IMPORT.pattern}|{_DOTTED_NAME.pattern}", re.MULTILINE)
    for path in (tree / "tests").rglob("*.py"):
        path.write_text(import_or_name.sub(rewrite, path.read_text()))


def _renamed_modules():
    """Follow each commit too, because Git overlooks a rename once half of the file has changed."""
    renamed = {}
    for old, new in _renames("log", "--reverse", "--format=", f"{_COMMIT}.."):
        original = next((name for name, latest in renamed.items() if latest == old), old)
        renamed[original] = new
    return renamed | dict(_renames("diff", _COMMIT))


def _renames(*arguments):
    options = ["--find-renames", "-l0", "--diff-filter=R", "--name-status"]
    command = ["git", *arguments, *options, "--", "sos"]
    listing = subprocess.check_output(command, cwd=REPOSITORY, text=True)
    return re.findall(r"\t(\S+)\.py\t(\S+)\.py", listing.replace("/", "."))

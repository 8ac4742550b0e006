"""The source avoids the methods of ``pathlib.Path`` that take every OSError for absence."""

import ast

import pytest

from tests.support.platforms.source import read_modules

TESTS = {
    *("exists", "is_dir", "is_file", "is_symlink", "is_junction", "is_mount"),
    *("is_socket", "is_fifo", "is_block_device", "is_char_device"),
}
SEARCHES = {"glob", "rglob"}
# The syntax does not show the type of a receiver, so each one that is no Path is listed.
ALLOWED = {
    # os.DirEntry raises its errors.
    "sos.host.filesystem.lookup: entry",
    "sos.minio.volume.files: entry",
    "sos.tools.movers.conversion.drive_files: entry",
    "sos.tools.movers.importer.sources.folder_tree: entry",
    "sos.tools.movers.importer.sources.local_store: entry",
    "sos.tools.transfer.directory_destination: entry",
    # CorruptBodiesMarker
    "sos.node.core.admin_backend: member.storage.corrupt_bodies",
    "sos.node.core.clean_start: member.storage.corrupt_bodies",
    "sos.node.core.periodic: member.storage.corrupt_bodies",
    # This module may not import sos.host. It deletes the Path next, which reports the error.
    "sos.tools.checkers.prove.nemesis: path",
}


def _receivers(tree):
    """Yield the expressions on which such a method is used."""
    for node in ast.walk(tree):
        match node:
            case ast.Call(ast.Attribute(receiver, name), []) if name in TESTS:
                yield ast.unparse(receiver)
            case ast.Attribute(ast.Name("Path"), name) if name in TESTS:
                yield "Path"
            case ast.Attribute(receiver, name) if name in SEARCHES:
                if ast.unparse(receiver) != "lookup":
                    yield ast.unparse(receiver)


def test_source_uses_no_path_method_that_hides_errors():
    found = {
        f"{module.name}: {receiver}"
        for module in read_modules()
        for receiver in _receivers(module.tree)
    }

    assert found == ALLOWED, "use sos.host.filesystem.lookup for a Path, or update ALLOWED"


@pytest.mark.parametrize(
    ("text", "is_found"),
    [
        ("(path / name).exists()", True),
        ("path.is_dir(follow_symlinks=False)", True),
        ("filter(Path.is_file, paths)", True),
        ("path.rglob('*')", True),
        ("lookup.exists(path)", False),
        ("lookup.glob(path, '*')", False),
        ("disk.exists(path)", False),
    ],
)
def test_the_check_finds_only_path_methods(text, is_found):
    assert bool(list(_receivers(ast.parse(text)))) == is_found

"""Tests of the pattern syntax and of the errors for edits that do not apply."""

import ast
from copy import replace
from pathlib import Path

import pytest

from tests.support.mutants.definitions import MUTANTS
from tests.support.mutants.edits import Edit, MutantError, delete, insert_after
from tests.support.mutants.running import patch_for

_STORE = '''
LIMIT = 3

class Store:
    def save(self, data):
        """A docstring that mentions self.sync()."""
        self.write(
            data,  # A comment.
            size=len(data),
        )
        if data:
            self.sync()

def load(file):
    return file.read()
'''


@pytest.fixture
def apply(tmp_path):
    (tmp_path / "sos" / "deep").mkdir(parents=True)
    (tmp_path / "sos" / "deep" / "store.py").write_text(_STORE)
    (tmp_path / "sos" / "other.py").write_text("def load(): return 1\nclass Error: pass\n")
    return lambda edit: patch_for(replace(MUTANTS[0], edits=[edit]), tmp_path)


@pytest.mark.parametrize(
    ("edit", "old", "new"),
    [
        (delete("Store.save", "self.sync()"), "    self.sync()", "    pass"),
        (Edit("LIMIT", "3", "ORIGINAL + 1"), "= 3", "= 3 + 1"),
        (Edit("Store", "len(ANY_x)", "ANY_x"), "len(data)", "data"),
        (Edit("Store.save", "data", "b''", within="len(...)"), "len(data)", "len(b'')"),
        (Edit("Store.save", "if ...: ANY_body", "while 1: ANY_body"), "if data", "while 1"),
        (
            insert_after("Store.save", "self.write(...)", "data = 0"),
            "if d",
            "data = 0\n        if d",
        ),
        (
            Edit("load", "file.read()", "SOS.Error", uses="read"),
            "file.read()",
            "__import__('sos.other').other.Error",
        ),
    ],
)
def test_an_edit_changes_only_the_match(apply, edit, old, new):
    expected = ast.unparse(ast.parse(_STORE.replace(old, new))) + "\n"
    assert apply(edit).sources == {Path("sos/deep/store.py"): expected}


def test_the_patch_locates_the_edit_in_the_new_source(apply):
    patch = apply(Edit("Store.save", "self.sync()", "self.close()"))
    lines = patch.sources[patch.file].splitlines()
    assert [lines[number - 1].strip() for number in patch.lines] == ["self.close()"]


@pytest.mark.parametrize(
    ("edit", "message"),
    [
        (delete("Store.open", "x"), "sos/ has no definition of Store.open"),
        (delete("load", "x"), "the name load is ambiguous (sos/deep/store.py, sos/other.py)"),
        (delete("Store.save", "self.flush()"), "the pattern `self.flush()` was not found"),
        (Edit("Store.save", "data", "None"), "the pattern `data` matches 3 times"),
        (Edit("LIMIT", "3", "3"), "the replacement changes nothing"),
        (Edit("Store.save", "len(...)", "renamed"), "the edit leaves names undefined: renamed"),
    ],
)
def test_an_error_names_the_mutant_the_function_and_the_problem(apply, edit, message):
    with pytest.raises(MutantError) as error:
        apply(edit)
    assert str(error.value).startswith(f"M1: {edit.target}: {message}")

"""The mutants fit the code as it is now; running them is ``scripts/mutants.py``'s business."""

from __future__ import annotations

import ast

import pytest

from tests.mutants.running import ROOT
from tests.mutants.switchboard import MUTANTS, Mutant

# The kinds of tests that the plan names (faults.md 6), up to and including each number.
_PLANNED = {
    4: "VEC", 10: "EV", 15: "VC", 17: "VC", 22: "VE", 25: "UVC", 28: "EV",
    32: "VC", 38: "V", 42: "H", 47: "UH", 53: "UV", 55: "CU",
}  # fmt: skip
_KINDS = {
    "unit": "U", "property": "U", "sim": "V", "crash": "E", "integration": "C", "prove": "C", "hostile": "H",
}  # fmt: skip


def test_all_are_there_once() -> None:
    """The plan names 55 bugs; a number that is missing is a bug that nobody looks for."""
    assert [mutant.name for mutant in MUTANTS] == [f"M{number}" for number in range(1, 56)]


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_mutant_fits_the_code(mutant: Mutant) -> None:
    """A text that no longer stands in the code exactly once is a mutant that tests nothing."""
    for edit in mutant.edits:
        text = (ROOT / edit.file).read_text(encoding="utf-8")
        assert text.count(edit.find) == 1, f"{edit.file}: {edit.find!r}"
        ast.parse(text.replace(edit.find, edit.put))


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_its_tests_exist(mutant: Mutant) -> None:
    """A test that was renamed catches nothing any more."""
    assert mutant.tests
    for test in mutant.tests:
        file, _, name = test.partition("::")
        tree = ast.parse((ROOT / file).read_text(encoding="utf-8"))
        functions = {node.name for node in ast.walk(tree) if isinstance(node, ast.FunctionDef)}
        assert not name or name.partition("[")[0] in functions, test


def test_each_has_tests_of_every_kind_that_the_plan_names() -> None:
    """But for the order of frames, of which nothing is on a disk (docs/decisions/0062)."""
    lacking = {
        (mutant.name, kind)
        for number, mutant in enumerate(MUTANTS, 1)
        for kind in _PLANNED[min(last for last in _PLANNED if last >= number)]
        if kind not in {_KINDS[layer] for layer in mutant.layers}
    }

    assert lacking == {("M22", "E")}

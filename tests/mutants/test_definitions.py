"""Checks that the mutants fit the current code and tests. ``scripts/mutants.py`` runs them."""

import ast

import pytest

from tests.support.mutants.definitions import MUTANTS
from tests.support.mutants.running import ROOT, patch_for, resolve_tests

_UNIT, _CLUSTER = {"unit", "property"}, {"integration", "prove"}
_SIM, _CRASH, _HOSTILE = {"sim"}, {"crash"}, {"hostile"}
# Each range of mutant numbers needs a test in every one of these groups of layers.
_REQUIRED_LAYERS = {
    range(1, 5): [_SIM, _CRASH, _CLUSTER],
    range(5, 11): [_SIM, _CRASH],
    range(11, 18): [_SIM, _CLUSTER],
    range(18, 22): [_SIM, _CRASH],
    range(22, 23): [_SIM],  # The order of frames leaves no state on disk for a crash test.
    range(23, 26): [_UNIT, _SIM, _CLUSTER],
    range(26, 29): [_SIM, _CRASH],
    range(29, 33): [_SIM, _CLUSTER],
    range(33, 39): [_SIM],
    range(39, 43): [_HOSTILE],
    range(43, 48): [_UNIT, _HOSTILE],
    range(48, 54): [_UNIT, _SIM],
    range(54, 59): [_UNIT, _CLUSTER],
    range(59, 68): [_SIM],
    range(68, 70): [_UNIT],
    range(70, 71): [_SIM],
    range(71, 72): [_SIM],
    range(72, 75): [_UNIT],
    range(75, 79): [_SIM],
    range(79, 81): [_SIM, _CRASH],
    range(81, 83): [_CRASH],
    range(83, 85): [_CLUSTER],
    range(85, 90): [_SIM],
    range(90, 108): [_UNIT],
    range(108, 114): [_SIM],
    range(114, 116): [_UNIT],
    range(116, 120): [_CLUSTER],
    range(120, 121): [_UNIT],
    range(121, 128): [_SIM],
    range(128, 131): [_CLUSTER],
    range(131, 134): [_SIM],
    range(134, 135): [_UNIT],
    range(135, 138): [_SIM],
    range(138, 139): [_UNIT],
    range(139, 149): [_SIM],
    range(149, 150): [_UNIT],
    range(150, 154): [_CRASH],
    range(154, 156): [_UNIT],
    range(156, 160): [_SIM],
    range(160, 165): [_UNIT],
    range(165, 170): [_CLUSTER],
    range(170, 171): [_CLUSTER],
    range(171, 177): [_SIM],
    range(177, 181): [_UNIT],
    range(181, 183): [_CLUSTER],
    range(183, 184): [_UNIT, _SIM],
    range(184, 187): [_UNIT],
    range(187, 194): [_SIM],
    range(194, 195): [_UNIT],
    range(195, 198): [_SIM],
}

each_mutant = pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)


def test_mutants_are_numbered_without_gaps():
    assert [mutant.name for mutant in MUTANTS] == [f"M{number}" for number in range(1, 198)]


@each_mutant
def test_edits_apply_and_change_the_syntax_tree(mutant):
    for file, source in patch_for(mutant).sources.items():
        compile(source, file, "exec")
        original = (ROOT / file).read_text(encoding="utf-8")
        assert ast.dump(ast.parse(source)) != ast.dump(ast.parse(original))


@each_mutant
def test_named_tests_exist_once_and_cover_the_required_layers(mutant):
    for layer in mutant.layers:
        assert resolve_tests(mutant, layer)
    number = int(mutant.name[1:])
    (required,) = [groups for numbers, groups in _REQUIRED_LAYERS.items() if number in numbers]
    assert [group for group in required if group.isdisjoint(mutant.layers)] == []

"""Runs each mutant against its cheapest layer. ``scripts/mutants.py`` runs its other layers too."""

import threading

import pytest

from tests.support.mutants.definitions import MUTANTS
from tests.support.mutants.running import run, workspace
from tests.support.ports import split_ports


@pytest.fixture(scope="module")
def space():
    with workspace(*split_ports(1)) as copy:
        yield copy


@pytest.mark.timeout(1800)  # Each run of a mutant's tests has its own limit.
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_mutant_is_caught(mutant, space):
    (outcome,) = run(mutant, mutant.layers[:1], space, first_catch=True, stop=threading.Event())

    assert outcome.caught_by, f"{mutant.name} survived ({mutant.bug}): {outcome}"

"""Every parser accepts its input or raises a declared error, in time linear in the size."""

import time

import pytest

from tests.support.fuzz.mutation import load, search
from tests.support.fuzz.parsers import PARSERS, verdict

INPUTS = 300
LONG_BYTES = 32 * 1024
# CPU time. Linear parsers need hundredths of a second and quadratic ones need minutes.
LONG_S_MAX = 2.0


@pytest.mark.parametrize("name", sorted(PARSERS))
def test_mutated_input_is_parsed_or_rejected(name: str) -> None:
    """Runs the corpus and a fixed set of mutations. scripts/fuzz.py generates other inputs."""
    bad = list(search(PARSERS[name], load(name), seed=1, ends=lambda count: count == INPUTS))
    assert bad == []


@pytest.mark.parametrize("name", sorted(PARSERS))
def test_parse_time_is_linear(name: str) -> None:
    """Detects backtracking regular expressions and buffers that are copied for each byte."""
    for data in load(name)[:2]:
        for start in {0, len(data) // 4, len(data) // 2}:
            for piece in (data[start : start + 1], data[start : start + 7], data[start:]):
                count = LONG_BYTES // (len(piece) or 1)
                began = time.process_time()
                verdict(PARSERS[name], data[:start] + piece * count + data[start:])
                assert time.process_time() - began < LONG_S_MAX, (start, piece)

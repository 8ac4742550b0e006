"""Runs generated examples, and fails for a wrong report or for a case that no example met."""

import os
import sys
from collections import Counter

from tests.support.seeds import seed_of

_CHOSEN = os.environ.get("SOS_RIGHTS_SEEDS")  # FIRST:END
TIMEOUT_S = 0 if _CHOSEN else 1200
_WORLDS_SHOWN_MAX = 3
_FAULTS_SHOWN_MAX = 12
_EXTRA_EXAMPLES_MAX = 150  # for the cases that the first examples have not met


class Verdict:
    """The wrong reports of one example, and the cases that it exercised."""

    def __init__(self):
        self.faults = []
        self.cases = set()

    def require(self, holds, fault):
        if not holds:
            self.faults.append(fault)

    def note(self, case, is_met=True):
        if is_met:
            self.cases.add(case)


def run_examples(example, *, first_case, count, cases):
    """Call ``example(seed)``, which returns a verdict and a description of its world.

    Further examples run until each of ``cases`` was met, so that any seed can pass.
    """
    if _CHOSEN:
        seeds = range(*map(int, _CHOSEN.split(":")))
    else:
        seeds = range(seed_of(first_case), seed_of(first_case) + count + _EXTRA_EXAMPLES_MAX)
    met = Counter()
    failures = []
    for number, seed in enumerate(seeds):
        if not _CHOSEN and number >= count and (failures or met.keys() >= cases):
            break
        repetition = f"SOS_RIGHTS_SEEDS={seed}:{seed + 1}"
        try:
            verdict, description = example(seed)
        except Exception as error:
            error.add_note(repetition)
            raise
        met.update(["examples", *verdict.cases])
        if verdict.faults:
            lines = [f"{repetition} has {len(verdict.faults)} wrong reports:"]
            lines += verdict.faults[:_FAULTS_SHOWN_MAX]
            lines += description if len(failures) < _WORLDS_SHOWN_MAX else ()
            failures.append("\n  ".join(lines))
    sys.stdout.writelines(f"{met[case]:4} {case}\n" for case in sorted(met.keys() | cases))
    assert not failures, "\n\n".join(failures)
    assert _CHOSEN or met.keys() >= cases, f"no example met {sorted(cases - met.keys())}"

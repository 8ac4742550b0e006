#!/usr/bin/env python3
"""Fuzz the request parsers, and print each undeclared exception with the input that caused it.

Example: scripts/fuzz.py --parser form --minutes 5

With --keep, inputs that produce a new kind of result are added to tests/support/fuzz/corpus.
"""

import argparse
import sys
import time

from _environment import ROOT, run_inside

FINDINGS_MAX = 10  # per parser, because one bug is found many times


def main() -> int:
    run_inside("dev")
    sys.path.insert(0, str(ROOT))
    from tests.support.fuzz.mutation import keep, load, search
    from tests.support.fuzz.parsers import PARSERS

    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--parser", choices=sorted(PARSERS), action="append", help="default: all")
    parser.add_argument("--minutes", type=float, default=1.0, help="total CPU time")
    parser.add_argument("--seed", type=int, default=None, help="default: a new seed each run")
    parser.add_argument("--keep", action="store_true", help="add new inputs to the corpus")
    arguments = parser.parse_args()
    names = arguments.parser or sorted(PARSERS)
    seed = time.time_ns() if arguments.seed is None else arguments.seed
    print(f"seed {seed}")
    bad = 0
    for name in names:
        corpus = load(name)
        known, count = len(corpus), 0
        end = time.process_time() + arguments.minutes * 60 / len(names)

        def ends(done: int, end: float = end) -> bool:
            nonlocal count
            count = done
            return time.process_time() > end

        findings = 0
        for data, error in search(PARSERS[name], corpus, seed=seed, ends=ends):
            print(f"{name}: {type(error).__name__}: {error}\n  {data!r}")
            findings += 1
            if findings == FINDINGS_MAX:
                break
        bad += findings
        print(f"{name}: {count} inputs, {findings} bad, {len(corpus) - known} new kinds")
        if arguments.keep and len(corpus) > known:
            keep(name, corpus)
    return 1 if bad else 0


if __name__ == "__main__":
    sys.exit(main())

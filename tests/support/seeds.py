"""The seeds of the tests that must pass with any seed."""

import os

# `check.py --all` draws this number, and `check.py --seed` repeats it. Otherwise seeds are fixed.
RUN_SEED = int(os.environ.get("SOS_TEST_SEED", "0"))


def seed_of(case):
    """Return the seed of a numbered case. Only the number is in its name, which thus stays."""
    return RUN_SEED + case

"""Model checking of the rules for dropping a replica. The model is ``tests/support/models/drops``.

To search the instances that take too long for CI: python -m tests.unit.workers.test_drop_model
"""

import sys
from copy import replace

import pytest

from tests.support.models.drops import PHANTOM, READ_FAILED, TOO_FEW, Rules, search

INSTANCES = {
    "two leaders": Rules(gains=1),
    "a wipe": Rules(losses=1),
    "a removal": Rules(removals=1),
    "changes of R": Rules(new_replicas=(3, 1)),
    "repairs": Rules(nodes=2, replicas=1, gains=2, restarts=1),
    "a pinning reader": Rules(nodes=2, replicas=1, gains=1, reader="pinning"),
    "a stale reader": Rules(nodes=2, replicas=1, gains=1, reader="stale"),
}
LARGE = (
    Rules(gains=1, losses=1, removals=1),
    Rules(gains=1, restarts=1, new_replicas=(3, 1)),
    Rules(nodes=2, replicas=1, batches=3, gains=2, restarts=1),
    Rules(nodes=4, replicas=3, losses=1),
)


@pytest.mark.parametrize("instance", INSTANCES)
def test_no_schedule_drops_a_needed_replica(instance):
    """P26: the search is exhaustive within the bounds of each instance."""
    found = search(INSTANCES[instance])
    assert (found.wrong, found.path) == ("", ())
    assert found.has_unlinked, "the bounds end before any file is unlinked"


@pytest.mark.parametrize(
    ("rule", "instance", "wrong"),
    [
        ("verifies", "a wipe", TOO_FEW),
        ("counts_at_apply", "two leaders", TOO_FEW),
        ("skips_leaving", "a removal", TOO_FEW),
        ("uses_current_replicas", "changes of R", TOO_FEW),
        ("fences", "repairs", PHANTOM),
        ("skips_fenced", "repairs", PHANTOM),
        ("ignores_old_gains", "repairs", PHANTOM),
        ("ends_round", "repairs", PHANTOM),
        ("locks", "repairs", PHANTOM),
        ("obeys_pins", "a pinning reader", READ_FAILED),
        ("looks_up_again", "a stale reader", READ_FAILED),
    ],
)
def test_search_finds_a_violation_without_each_drop_rule(rule, instance, wrong):
    found = search(replace(INSTANCES[instance], **{rule: False}))
    assert found.wrong == wrong, found


if __name__ == "__main__":
    for rules in LARGE:
        sys.stdout.write(f"{search(rules)}\n")

"""Temporary keys do not add to the cost of reading a snapshot, or of returning to it."""

from functools import partial
from random import Random

import pytest

from sos.base.features import LEVEL_SAFE_DEFAULTS, LEVEL_TRUSTED_TIME
from sos.catalog.rules.history import reads
from sos.catalog.schema.commands import RaiseLevel
from sos.catalog.schema.model import Switch
from sos.catalog.schema.results import Done
from sos.catalog.schema.snapshots.bucket_tasks import AdvanceTask, StartFork, StartRollback
from sos.catalog.schema.snapshots.history_tables import LOG_BLOCKS
from sos.catalog.schema.transaction import DeleteKey
from tests.support.catalog.history import BUCKET_ID, number_of
from tests.support.samples.catalog import ROOT, put_key, run, transact, with_calls
from tests.support.samples.history import create_snapshot, set_window
from tests.support.samples.uploads import NOW, open_catalog

KEPT = [f"{digit}-kept" for digit in range(10)]
OWN = {"access_key": ROOT, "bucket": "bucket", "snapshot": "wanted", "now_ms": NOW}
# The steps of each history. The snapshot "wanted" always has exactly the keys ``KEPT``.
HISTORIES = {
    "before": ("other", "create", "delete", "wanted"),
    "after": ("wanted", "create", "delete", "other"),
    "both": ("other", "create", "delete", "wanted", "create", "delete"),
    "held-by-earlier": ("create", "other", "delete", "wanted"),
    "held-by-later": ("wanted", "create", "other", "delete"),
}


def build(catalog, steps, key_count, *, has_window, level=LEVEL_SAFE_DEFAULTS):
    """Create and delete temporary keys, whose random names sort among ``KEPT``."""
    draw = Random(0)
    run(catalog.store, catalog.log, RaiseLevel(level=level), set_window(3600 * has_window))
    catalog.do(transact(*map(put_key, KEPT)))
    for step in steps:
        if step == "create":
            batches = [[draw.randbytes(8).hex() for _ in range(50)] for _ in range(key_count // 50)]
            commands = [transact(*map(put_key, batch)) for batch in batches]
        elif step == "delete":
            commands = [transact(*(DeleteKey(key=key) for key in batch)) for batch in batches]
        else:
            commands = [create_snapshot(step)]
        run(catalog.store, catalog.log, *commands)


def list_snapshot(catalog):
    with catalog.store.view() as view:
        page = view.list_keys(BUCKET_ID, limit=1000, switch=Switch("", number_of(view, "wanted")))
    assert ([listed.key for listed in page.objects], page.truncated) == (KEPT, False)


def diff(catalog):
    with catalog.store.view() as view:
        assert reads.diff(view, view.bucket("bucket"), number_of(view, "wanted")) == ([], None)


def find(catalog):
    with catalog.store.view() as view:
        assert view.object_at(BUCKET_ID, KEPT[0], number_of(view, "wanted"))


def entries_of_task(catalog, start, target):
    catalog.do(start)
    count = 1
    while catalog.do(AdvanceTask(target=target, now_ms=NOW)) == Done():
        count += 1
    return count


def fork(catalog):
    return entries_of_task(catalog, StartFork(**OWN, target="fork"), "fork")


def roll_back(catalog):
    return entries_of_task(catalog, StartRollback(**OWN, undo_snapshot="undo"), "bucket")


@pytest.mark.parametrize("has_window", [False, True], ids=["snapshots", "window"])
@pytest.mark.parametrize("history", HISTORIES)
def test_temporary_keys_cost_readers_less_than_one_call_each(tmp_path, history, has_window):
    """Visiting one row takes over ten calls."""
    costs = []
    for key_count in (300, 1500):
        (tmp_path / str(key_count)).mkdir()
        with open_catalog(tmp_path / str(key_count)) as catalog:
            build(catalog, HISTORIES[history], key_count, has_window=has_window)
            works = list_snapshot, diff, find, fork, roll_back
            measured = [with_calls(partial(work, catalog)) for work in works]
            results, calls = zip(*measured, strict=True)
            assert results[-2:] == (1, 2), "the log entries of the fork and of the rollback"
            costs.append(calls)

    assert [large - small < 1200 for small, large in zip(*costs, strict=True)] == [True] * 5, costs


def test_level_21_takes_the_steps_of_0_9_0(tmp_path):
    with open_catalog(tmp_path) as catalog:
        build(catalog, HISTORIES["both"], 600, has_window=True, level=LEVEL_TRUSTED_TIME)

        assert (fork(catalog), roll_back(catalog)) == (5, 10)
        with catalog.store.view() as view:
            assert not view.has_rows(LOG_BLOCKS.prefix)

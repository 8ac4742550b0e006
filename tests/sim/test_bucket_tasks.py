"""The leader drives rollbacks, forks, schedules and trimming, and its successor continues them."""

import pytest

from sos.catalog.rules.history import task_steps
from sos.catalog.rules.history.reads import snapshots_of
from sos.catalog.rules.task_state import find_task
from sos.catalog.schema.snapshots.bucket_tasks import (
    SetSnapshotSchedule,
    StartFork,
    StartRollback,
    TaskPhase,
)
from sos.catalog.schema.snapshots.history import CreateSnapshot
from sos.catalog.schema.transaction import DeleteKey, Transact
from tests.support.crash.calls import ACCESS_KEY, BUCKET
from tests.support.samples.catalog import put_key

OWN = {"access_key": ACCESS_KEY, "bucket": BUCKET}
KEYS = [f"key-{number:03}" for number in range(100)]


def propose(run, command):
    return run.ask(lambda cases: cases.sessions.internal().propose(command))


def on_leader(run, query):
    if (leader := run.cluster.leader()) is None:
        return None
    with leader.store.view() as view:
        return query(view)


def visible_keys(view, name):
    if (bucket := view.bucket(name)) is None:
        return []
    page = view.list_keys(bucket.bucket_id, limit=1000, switch=bucket.switch)
    return [one.key for one in page.objects]


@pytest.mark.parametrize(
    ("command", "target"),
    [
        (StartRollback(**OWN, snapshot="good", undo_snapshot="undo", now_ms=1), BUCKET),
        (StartFork(**OWN, snapshot="good", target="fork", now_ms=1), "fork"),
    ],
)
def test_next_leader_finishes_a_task_after_a_power_cut(run, monkeypatch, command, target):
    monkeypatch.setattr(task_steps, "STEP_ROWS_MAX", 1)
    propose(run, Transact(**OWN, modified_ms=1, operations=tuple(map(put_key, KEYS))))
    propose(run, CreateSnapshot(**OWN, name="good", now_ms=1))
    deletes = tuple(DeleteKey(key=key) for key in KEYS)
    propose(run, Transact(**OWN, modified_ms=1, operations=deletes))
    task_id = propose(run, command).task_id

    def restored(view):
        if (task := find_task(view, task_id)) is None:
            return 0
        assert visible_keys(view, target) == (KEYS if task.phase is TaskPhase.DONE else [])
        return task.restored

    run.until(lambda: on_leader(run, restored))
    assert on_leader(run, restored) < len(KEYS)
    run.cluster.leader().kill(power=True)

    run.until(lambda: on_leader(run, lambda view: restored(view) and visible_keys(view, target)))
    assert on_leader(run, restored) == len(KEYS)
    run.until(run.cluster.is_whole)


def test_next_leader_continues_a_schedule_and_returns_the_space(run):
    def names(view):
        return {one.name for one in snapshots_of(view, view.bucket(BUCKET).bucket_id)}

    run.put("blob", 20_000)
    propose(run, SetSnapshotSchedule(**OWN, every_s=2, keep=2, now_ms=1))
    run.until(lambda: on_leader(run, names))
    run.delete("blob")
    holding = on_leader(run, names)
    run.cluster.leader().kill(power=True)

    run.until(lambda: on_leader(run, lambda view: view.counters().blob_count == 0))

    assert len(on_leader(run, names) - holding) == 2

"""Random and scripted faults on whole nodes. ``test_seeds.py`` has further random seeds."""

import sys
from copy import replace
from pathlib import Path
from typing import Any, Final

import pytest

from sos.catalog.schema.results import DeletedMany, Done, KeyPage, Rejection, Result
from sos.service.buckets.service import BucketService
from sos.service.objects.multipart import UploadService
from sos.service.objects.service import ObjectService
from tests.support.node_sim.configuration import CHOICES, draw_configuration
from tests.support.node_sim.faults import Fault
from tests.support.node_sim.schedule import Report, draw_faults, run_plain, run_seed
from tests.support.node_sim.shrink import shrink, write_test
from tests.support.raft_sim.checks import Violation
from tests.support.raft_sim.reports import check_runs
from tests.support.raft_sim.traces import assert_one_trace

_SEEDS_MAX: Final = 5  # How many seeds a case may take until all of its events have occurred.
# Each case has its first seed, its pinned choices, and the events that show their effect.
_FEATURES: Final = {
    "load": (9, {"load": "medium", "seconds": 8.0}, ("walk_ended", "deleted_together")),
    "2+1": (20, {"erasure": "2+1", "arrival": False, "load": "medium"}, ("encoded_as_2+1",)),
    "arrival": (
        1,
        {"arrival": True, "level": "newest", "crashes": True},
        ("encoded_on_arrival", "arrival_fallback", "blob_encoded"),
    ),
    "4+2": (6, {"erasure": "4+2"}, ("encoded_as_4+2",)),
    "snapshots": (
        25,
        {"snapshots": True, "level": "newest"},
        ("past_read", "bucket_rolled_back", "bucket_forked"),
    ),
    "lifecycle": (
        8,
        {"lifecycle": True, "versioning": True},
        ("object_expired", "version_expired", "upload_expired"),
    ),
    "rotation": (2, {"rotation": True}, ("rotation_interrupted", "master_key_destroyed")),
    "checkpoints": (
        1,
        {"checkpoints": True, "level": "newest", "crashes": True},
        ("unsynced_commits_lost",) if sys.platform == "linux" else (),
    ),
}


@pytest.mark.timeout(240)
@pytest.mark.parametrize("feature", _FEATURES)
def test_no_promise_is_broken_by_whole_nodes(feature, record_property):
    """P1-P15 P17 P19 P22 P29-P32 P36 P37 P39: the seed draws the faults and the other choices."""
    first, pinned, events = _FEATURES[feature]
    reports = (run_seed(seed, **pinned) for seed in range(first, first + _SEEDS_MAX))

    check_runs(reports, record_property, events, seeds_min=1)


@pytest.mark.parametrize(
    ("versioning", "level", "ahead_s"),
    [(True, "newest", 3600.0), (False, "newest", 3600.0), (False, "kept", 50.0)],
)
def test_lifecycle_removes_what_is_due_and_nothing_else(
    versioning, level, ahead_s, record_property
):
    """P36: the leader's clock jumps ahead, and later the leader loses its power.

    The trusted time tolerates 50 s, so only the majority of the clocks then prevents an expiry.
    """
    faults = [Fault(1.0, "wall_clock", "leader", "", ahead_s), Fault(3.0, "power_cut", "leader")]
    choices = {"versioning": versioning, "level": level, "load": "light", "timers": "short"}

    report = run_plain(1, faults=faults, lifecycle=True, **choices)

    check_runs([report], record_property, ("object_expired", "upload_expired"))


_ROTATING: Final = {"encryption": True, "rotation": True, "load": "light", "timers": "short"}


def test_rotation_does_not_pause_between_its_batches(record_property):
    """A rotation of ten or more batches ends in time for the next one, and logs its end."""
    faults = [Fault(0.1, "rotate_key", "n1"), Fault(3.5, "rotate_key", "n1")]

    counts = check_runs([run_plain(0, faults=faults, **_ROTATING)], record_property)

    assert (counts["master_key_destroyed"], counts["master_key.rewrapped"]) == (2, 2)


@pytest.mark.parametrize("kind", ["hand_over", "blackout"])
def test_everything_opens_without_the_retired_master_key(kind, record_property):
    """P37: a fault interrupts the rewrapping, while copies and slow uploads use the old key."""
    faults = [Fault(0.3, "rotate_key", "n1"), Fault(0.3, "interrupt_rotation", "n1", kind)]
    events = ["rotation_interrupted", "rewrapping_repeated", "master_key_destroyed"]
    if kind == "hand_over":  # No request survives a blackout.
        events.append("put_across_rotation")
    reports = (run_plain(seed, faults=faults, **_ROTATING) for seed in range(_SEEDS_MAX))

    check_runs(reports, record_property, events, seeds_min=1)


@pytest.mark.timeout(240)
@pytest.mark.parametrize(
    ("kind", "choices", "event"),
    [
        ("lose_blob_disk", {"disks": 2, "replicas": 2}, "blob_disk_lost"),
        ("lose_data_directory", {"disks": 2, "level": "kept"}, "data_directory_lost"),
        ("recover", {"feed": True}, "recovered"),
        ("change_role", {"nodes": 4, "storage_nodes": 1}, "done_promote"),
        ("compact", {"level": "raised", "tls": True}, "core.catalog.compacted"),
    ],
)
def test_single_fault_takes_effect_and_health_returns(kind, choices, event, record_property):
    """P1 P27: a random seed may skip these faults, so each gets a run that cannot."""
    quick = {"seconds": 2.0, "load": "light", "timers": "short", "destroys": "disks"}

    report = run_plain(1, faults=[Fault(1.0, kind, "leader", "", 1.0)], **quick, **choices)

    check_runs([report], record_property, [event])


def test_seeds_draw_every_value_of_the_choices_that_are_not_pinned():
    drawn = [draw_configuration(seed, zones=2) for seed in range(1000)]

    for name, choice in CHOICES.items():
        expected = (
            {2}
            if name == "zones"
            else {value for value, weight in choice["weights"].items() if weight}
        )
        assert {getattr(one, name) for one in drawn} == expected


# Each script has a seed, a list of faults, and the rare events that those faults must cause.
_SCRIPTS_THAT_LOSE_DISKS: Final = (2, 3, 4)
SCRIPTS: tuple[tuple[int, tuple[Fault, ...], tuple[str, ...]], ...] = (
    (
        3,
        (
            Fault(2.5, "isolate", "leader", "", 2.5),
            *(
                Fault(5.0 + 0.3 * number, "kill_gateway", f"n{number % 3 + 1}")
                for number in range(9)
            ),
            Fault(8.5, "isolate", "n3", "", 6.0),
        ),
        (
            *("core.snapshot.installed install", "log_truncated", "refused_NoMajority"),
            *("blob_short", "read_elsewhere", "upkeep.orphan.swept"),
        ),
    ),
    (
        7,
        (
            *(Fault(2.0 + 0.2 * number, "rot", f"n{number % 3 + 1}") for number in range(12)),
            *(Fault(15.0 + 0.1 * number, "rot", f"n{number % 3 + 1}") for number in range(8)),
        ),
        ("blob.quarantined", "scrub.pass.done", "replica_added"),
    ),
    (
        8,
        (Fault(2.0, "damage_log", "n3"), Fault(2.5, "damage_log", "n3")),
        ("log_damaged", "core.came_back_wiped", "list_changed"),
    ),
    (  # the node loses its disk before it learns of its removal
        270,
        (Fault(3.0, "replace_member", "n1"), Fault(3.13, "lose_disk", "n1")),
        ("disk_lost", "core.members.waits", "member_added"),
    ),
    (  # the node rejoins as an empty member, but only after its clock is corrected
        1,
        (Fault(12.0, "lose_disk", "n2"), Fault(12.1, "wall_clock", "n2", "", -3600.0)),
        ("disk_lost", "refused_for_its_clock", "list_changed"),
    ),
)


@pytest.mark.timeout(240)
@pytest.mark.parametrize("script", range(len(SCRIPTS)))
@pytest.mark.long_except("1", "2", "3")
def test_scripted_faults_cause_the_rare_events(script: int, record_property) -> None:
    """Each rare event must occur, because a branch that no run takes is untested.

    Any code change shifts the timing of a script's faults, so the events may be spread over a few
    seeds.
    """
    first, faults, expected = SCRIPTS[script]
    reports = (
        run_plain(
            seed,
            seconds=16.0,
            faults=faults,
            destroys="disks" if script in _SCRIPTS_THAT_LOSE_DISKS else "replicas",
            # Only the first script needs writes in flight during its faults.
            load="heavy" if script == 0 else "light",
        )
        for seed in range(first, first + _SEEDS_MAX)
    )

    check_runs(reports, record_property, expected, seeds_min=1)


@pytest.mark.timeout(240)
def test_sweep_keeps_blobs_that_may_still_be_committed(record_property) -> None:
    """P13: gateways die during uploads, and a sweep runs while those blobs are still recent."""
    faults = [Fault(1.0 + 0.3 * n, "kill_gateway", f"n{n % 3 + 1}") for n in range(27)]

    report = run_plain(9, seconds=10.0, faults=faults, load="heavy", timers="short")

    check_runs([report], record_property, ["upkeep.orphan.swept"])


async def _short_page(self: BucketService, *asked: Any, **how: Any) -> KeyPage | Rejection:
    page = await _LIST(self, *asked, **how)
    if isinstance(page, Rejection) or len(page.objects) < 2 or how["prefix"]:
        return page
    return replace(page, objects=page.objects[1:])


async def _skip_last_key(self: ObjectService, *asked: Any, **how: Any) -> Result:
    session, key, bucket, entries = asked
    await _DELETE(self, session, key, bucket, entries[:-1], **how)
    return DeletedMany(outcomes=(None,) * len(entries))


async def _ignore_abort(self: UploadService, *asked: Any) -> Result:
    return Done()


_LIST, _DELETE = BucketService.list_keys, ObjectService.delete_many


@pytest.mark.parametrize(
    ("service", "name", "faulty"),
    [
        (BucketService, "list_keys", _short_page),
        (ObjectService, "delete_many", _skip_last_key),
        (UploadService, "abort", _ignore_abort),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_checker_detects_wrong_multi_key_results(
    service: type, name: str, faulty: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    """P5, P6: a page omits a key, a batch delete skips a key, or an abort has no effect."""
    monkeypatch.setattr(service, name, faulty)

    reports = (run_plain(seed, seconds=6.0, faults=()) for seed in range(1, 6))
    violations = next((report.violations for report in reports if report.violations), ())

    assert violations
    assert {violation.promise for violation in violations} <= {"P2", "P6"}


@pytest.mark.timeout(240)
def test_node_simulation_is_deterministic() -> None:
    """Processes with different hash seeds produce the same trace for the same simulation seed."""
    program = (
        "from tests.support.node_sim.schedule import run_seed\n"
        "print([run_seed(seed, disks=seed % 2 * 2, rotation=seed == 9, lifecycle=True).digest "
        "for seed in (3, 9, 70)])"
    )
    assert_one_trace(program)


@pytest.mark.timeout(240)
@pytest.mark.long
def test_missing_replicas_are_recorded_in_a_deterministic_order() -> None:
    """P11: the order is independent of the hash seed, while two of five nodes take no blobs."""
    program = (
        "from tests.support.node_sim.faults import Fault\n"
        "from tests.support.node_sim.schedule import run_plain\n"
        "pairs = ('n1', 'n2'), ('n3', 'n4'), ('n5', 'n1'), ('n2', 'n3'), ('n4', 'n5')\n"
        "faults = [Fault(0.1 + at, 'pause_gateway', name, '', 0.9) "
        "for at, pair in enumerate(pairs) for name in pair]\n"
        "report = run_plain(3, nodes=5, seconds=5.0, faults=faults, load='heavy', level='kept')\n"
        "assert report.counts['blob_short'], report.counts\n"
        "print([report.digest])"
    )
    assert_one_trace(program)


def test_shrinking_keeps_the_faults_that_matter() -> None:
    """Shrinking keeps the two faults that cause the failure, in their original order."""
    faults = draw_faults(7, 3, 60.0)
    guilty = {faults[3], faults[-1]}

    def fails(some: object) -> bool:
        assert isinstance(some, list)
        return guilty <= set(some)

    assert shrink(faults, fails, seconds=5.0) == [faults[3], faults[-1]]


def test_a_found_schedule_is_written_as_a_test(tmp_path: Path) -> None:
    """``--shrink`` writes a test that runs the same seed with the same faults."""
    faults = tuple(draw_faults(1, 3, 20.0))
    report = Report(
        seed=1,
        pinned={"nodes": 3, "seconds": 20.0},
        virtual_s=1.0,
        digest="",
        ops=0,
        faults=faults,
        violations=(Violation("P1", 'a "lost" write\nand more'),),
    )

    path = write_test(report, faults[:3], tmp_path)

    written: dict[str, object] = {}
    exec(compile(path.read_text(), str(path), "exec"), written)
    assert written["FAULTS"] == faults[:3]
    assert callable(written["test_seed_1"])

"""Whole nodes under all faults, for a bounded processor time; ``SOS_SIM_SECONDS`` raises it, ``SOS_SIM_FIRST`` moves the seeds."""

from __future__ import annotations

import os
import time
from collections import Counter
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import pytest

from sos.catalog.schema.results import DeletedMany, Done, KeyPage, Rejection, Result
from sos.service.buckets import BucketService
from sos.service.multipart import UploadService
from sos.service.objects import ObjectService
from tests.support.node_sim.faults import Fault
from tests.support.node_sim.schedule import Report, draw_faults, run_seed
from tests.support.node_sim.shrink import shrink, write_test
from tests.support.node_sim.sometimes import missing
from tests.support.raft_sim.checks import Violation
from tests.support.raft_sim.traces import assert_one_trace

SECONDS = 2 * float(os.environ.get("SOS_SIM_SECONDS", "25"))
FIRST = int(os.environ.get("SOS_SIM_FIRST", "0"))
SEEDS_MAX = 100  # the same seeds on a fast machine: new ones are looked for by scripts/simulate.py


@pytest.mark.timeout(3 * SECONDS + 240)
def test_no_promise_is_broken_by_whole_nodes() -> None:
    """P1-P15 P17 P19 P22 (faults.md 1): cores and gateways, S3 use cases, resync and sweep, all faults."""
    stop = time.process_time() + SECONDS
    counts: Counter[str] = Counter()
    seed = FIRST
    while time.process_time() < stop and seed < FIRST + SEEDS_MAX:
        report = run_seed(seed)
        assert not report.violations, f"{report.violations[0]}\nreplay: {report.replay}"
        counts += report.counts
        seed += 1
    never = missing(counts, seed - FIRST)
    assert not never, f"never happened in {seed - FIRST} seeds: {never}"


# What is rare in drawn seeds, and a seed and the faults that bring it about.
_SCRIPTS_THAT_LOSE_DISKS: Final = (2, 3, 4)
_SCRIPT_SEEDS_MAX: Final = 5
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
            *("blob_owed", "read_elsewhere", "upkeep.orphan.swept"),
        ),
    ),
    (
        7,
        (
            *(Fault(2.0 + 0.2 * number, "rot", f"n{number % 3 + 1}") for number in range(12)),
            *(Fault(15.0 + 0.1 * number, "rot", f"n{number % 3 + 1}") for number in range(8)),
        ),
        ("blob.quarantined", "scrub.pass.done", "core.resync.done"),
    ),
    (
        8,
        (Fault(2.0, "damage_log", "n3"), Fault(2.5, "damage_log", "n3")),
        ("log_damaged", "core.came_back_wiped", "list_changed"),
    ),
    (  # it loses its disk before it hears that it was removed
        270,
        (Fault(3.0, "replace_member", "n1"), Fault(3.13, "lose_disk", "n1")),
        ("disk_lost", "core.members.waits", "member_added"),
    ),
    (  # it comes back as an empty member, but not before its clock is set
        1,
        (Fault(12.0, "lose_disk", "n2"), Fault(12.1, "wall_clock", "n2", "", -3600.0)),
        ("disk_lost", "refused_for_its_clock", "list_changed"),
    ),
)


@pytest.mark.timeout(240)
@pytest.mark.parametrize("script", range(len(SCRIPTS)))
def test_what_is_rare_happens(script: int) -> None:
    """The sometimes-counters of faults.md 3.3: a branch that no run takes is not tested.

    Any change of the code moves the moments at which the faults of a script strike, so a few seeds may share the work.
    """
    first, faults, expected = SCRIPTS[script]
    missing = set(expected)
    for seed in range(first, first + _SCRIPT_SEEDS_MAX):
        report = run_seed(
            seed,
            nodes=3,
            seconds=16.0,
            faults=faults,
            loses_disks=script in _SCRIPTS_THAT_LOSE_DISKS,
            clients=6 if script == 0 else 2,  # only the first needs writes under way at its faults
        )
        assert not report.violations, str(report.violations[0])
        missing = {name for name in missing if not report.counts[name]}
        if not missing:
            return
    raise AssertionError(f"never happened: {sorted(missing)}")


@pytest.mark.timeout(240)
def test_the_sweep_leaves_what_may_be_named_yet() -> None:
    """P13: gateways die in the middle of uploads, late enough that a sweep comes while those are young."""
    faults = [Fault(15.0 + 0.3 * n, "kill_gateway", f"n{n % 3 + 1}") for n in range(27)]

    report = run_seed(9, nodes=3, seconds=24.0, faults=faults, loses_disks=False, clients=3)

    assert not report.violations, str(report.violations[0])
    assert report.counts["upkeep.orphan.swept"]


async def _short_page(self: BucketService, *asked: Any, **how: Any) -> KeyPage | Rejection:
    page = await _LIST(self, *asked, **how)
    if isinstance(page, Rejection) or len(page.objects) < 2 or how["prefix"]:
        return page
    return replace(page, objects=page.objects[1:])


async def _most(self: ObjectService, *asked: Any, **how: Any) -> Result:
    session, key, bucket, entries = asked
    await _DELETE(self, session, key, bucket, entries[:-1], **how)
    return DeletedMany(outcomes=(None,) * len(entries))


async def _later(self: UploadService, *asked: Any) -> Result:
    return Done()


_LIST, _DELETE = BucketService.list_keys, ObjectService.delete_many


@pytest.mark.parametrize(
    ("service", "name", "lie"),
    [
        (BucketService, "list_keys", _short_page),
        (ObjectService, "delete_many", _most),
        (UploadService, "abort", _later),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_lie_about_many_keys_is_found(
    service: type, name: str, lie: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    """P5, P6: a page without a key that is there, a batch not all deleted, an upload that goes on after its abort."""
    monkeypatch.setattr(service, name, lie)

    report = run_seed(1, nodes=3, seconds=6.0, faults=())

    assert report.violations
    assert {violation.promise for violation in report.violations} <= {"P2", "P6"}


@pytest.mark.timeout(240)
def test_a_seed_of_whole_nodes_is_a_run() -> None:
    """Determinism (faults.md 3.3): seeds twice, in processes of different hash seeds, equal traces."""
    program = (
        "from tests.support.node_sim.schedule import run_seed\n"
        "print([run_seed(seed, seconds=4.0).digest for seed in (3, 9, 70)])"
    )
    assert_one_trace(program)


@pytest.mark.timeout(240)
def test_members_that_miss_a_blob_are_noted_in_one_order() -> None:
    """P11: in processes of different hash seeds, too, while two of five nodes at a time take no blobs."""
    program = (
        "from tests.support.node_sim.faults import Fault\n"
        "from tests.support.node_sim.schedule import run_seed\n"
        "pairs = ('n1', 'n2'), ('n3', 'n4'), ('n5', 'n1'), ('n2', 'n3'), ('n4', 'n5')\n"
        "faults = [Fault(0.1 + at, 'pause_gateway', name, '', 0.9) for at, pair in enumerate(pairs) for name in pair]\n"
        "report = run_seed(3, nodes=5, seconds=5.0, faults=faults, clients=6)\n"
        "assert report.counts['blob_owed'], report.counts\n"
        "print([report.digest])"
    )
    assert_one_trace(program)


def test_shrinking_keeps_the_faults_that_matter() -> None:
    """Two faults of many are to blame, in their order."""
    faults = draw_faults(7, 3, 60.0)
    guilty = {faults[3], faults[-1]}

    def fails(some: object) -> bool:
        assert isinstance(some, list)
        return guilty <= set(some)

    assert shrink(faults, fails, seconds=5.0) == [faults[3], faults[-1]]


def test_a_found_schedule_is_written_as_a_test(tmp_path: Path) -> None:
    """What ``--shrink`` leaves is source that runs the same seed with the same faults."""
    faults = tuple(draw_faults(1, 3, 20.0))
    report = Report(
        seed=1,
        nodes=3,
        seconds=20.0,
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

"""The checks at the end of a run, after all faults have ended and the cluster has settled."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sos.base.errors import Corruption
from sos.blob.store.layout import BEGUN, blob_id_of_name
from sos.blob.store.verify import Expected, ReplicaState, check_replica
from sos.catalog.integrity.audit import audit
from sos.catalog.schema.model import BlobId, BlobRecord
from sos.catalog.store.catalog_store import verify_snapshot
from sos.catalog.store.views import View
from tests.support.node_sim.checks import has_file

if TYPE_CHECKING:
    from tests.support.node_sim.bank import Turn
    from tests.support.node_sim.clients import Clients
    from tests.support.node_sim.cluster import Cluster
    from tests.support.node_sim.machine import Machine

_READ_S: Final = 60.0
_SCRUBBED_S: Final = 120.0
# Partial downloads are examined every ten minutes, and deleted the second time.
_FORGOTTEN_S: Final = 1300.0
# Long enough for orphans to age, the GC watermark to rise, and a sweep to unlink them.
_SWEPT_S: Final = 90.0


def read_all(cluster: Cluster, clients: Clients) -> None:
    """P1: read the final keys through every gateway. The history checker judges the answers."""
    left = clients.read_through(cluster.serving())
    if not cluster.world.wait_for(lambda: not left, _READ_S, step_s=0.1):
        cluster.watch.fail("P1", f"not readable at rest: {sorted(left)[:3]}")


def run_checks(cluster: Cluster, clients: Clients, checks: Sequence[Turn]) -> None:
    """Run each check on a gateway until it completes. It reports to ``clients.recorder``."""
    recorder, left = clients.recorder, list(checks)

    def attempt() -> None:
        gateway = cluster.world.load.choice(cluster.serving())

        async def work():
            await left[-1](gateway.cases)
            return []

        recorder.attempt(gateway, [], work, ended)

    def ended(outcome: str, _: object) -> None:
        if outcome == "ok":
            left.pop()
        if left:
            cluster.world.at(0.1, attempt)

    if not left:
        return
    attempt()
    if not cluster.world.wait_for(lambda: not left or recorder.wrong, _READ_S, step_s=0.1):
        cluster.watch.fail("P17", f"{left[-1].__qualname__} does not complete at rest")


def check_at_rest(cluster: Cluster) -> None:
    """Check P11 and P14 on every machine."""
    watch = cluster.watch
    _compare_if_partial(cluster)
    _wait_clean(cluster, _SWEPT_S, step_s=1.0, with_begun=False)
    _wait_clean(cluster, _FORGOTTEN_S, step_s=10.0, with_begun=True)
    chains: dict[int, bytes] = {}
    for machine in cluster.machines.values():
        store = machine.store
        assert store is not None
        with store.view() as view:
            chain = view.digests().chain
            if chains.setdefault(view.applied_index, chain) != chain:
                watch.fail("P11", f"the digest of {machine.name} differs at rest")
            if problems := _disagreements(view):
                watch.fail("P14", f"rows of {machine.name} do not agree: {problems[:3]}")
        path = machine.catalog.directory / "scanned"
        try:
            store.copy_snapshot(path)
            verify_snapshot(path)
        except Corruption as damage:
            watch.fail("P11", f"{machine.name}: {damage}")
        path.unlink()


def _disagreements(view: View) -> list[tuple[str, str]]:
    """Return the inconsistencies between counters and rows that `sos verify` would find."""
    problems: list[tuple[str, str]] = []
    audit(view._transaction, lambda *found: problems.append(found), lambda _: None)
    return problems


def check_repaired(cluster: Cluster, damaged: set[str]) -> None:
    """P7: a scrub finds corrupt replicas that no client has read, and all of them are repaired."""
    leader = cluster.leader()
    if not damaged or leader is None or leader.member is None:
        return
    leader.member.replication.scrubs.start_now()
    if not cluster.world.wait_for(lambda: not _bad(cluster, damaged), _SCRUBBED_S, step_s=1.0):
        cluster.watch.fail(
            "P7", f"replicas are still corrupt after a scrub: {_bad(cluster, damaged)}"
        )


def _bad(cluster: Cluster, damaged: set[str]) -> list[str]:
    """Return the replicas that do not match the catalog."""
    bad = []
    for machine in cluster.machines.values():
        store = machine.store
        if store is None:
            return [f"{machine.name} is down"]
        with store.view() as view:
            for name in sorted(damaged):
                record = view.blob(BlobId(bytes.fromhex(name)))
                if record is None or not _should_hold(machine, view, record):
                    continue
                expected = Expected(
                    blob_id=record.blob, size_bytes=record.size_bytes, crc64=record.crc64
                )
                checked = check_replica(machine.disk, machine.blobs, expected)
                if checked.state is not ReplicaState.SOUND:
                    bad.append(f"{name} at {machine.name}: {checked.why}")
    return bad


def _compare_if_partial(cluster: Cluster) -> None:
    """Start the hourly comparison now. Only it finds a file whose report was interrupted."""
    leader = cluster.leader()
    if leader is None or leader.member is None:
        return
    with leader.member.store.view() as view:
        if not view.lists_missing_replicas():
            leader.member.replication.resync_scheduler.compare_again(
                {one.node for one in view.members()}
            )


def _should_hold(machine: Machine, view: View, record: BlobRecord) -> bool:
    return machine.node_id in record.holders or view.lists_missing_replicas()


def _wait_clean(cluster: Cluster, seconds: float, *, step_s: float, with_begun: bool) -> None:
    """P14: wait until no garbage is left. ``with_begun`` counts partial downloads as garbage
    too.
    """

    def garbage() -> str:
        found = (_garbage_of(one, with_begun=with_begun) for one in cluster.machines.values())
        return "; ".join(filter(None, found))

    if not cluster.world.wait_for(lambda: not garbage(), seconds, step_s=step_s):
        cluster.watch.fail("P14", f"after the sweep: {garbage()}")


def _garbage_of(machine: Machine, *, with_begun: bool) -> str:
    """Describe how a node's blob files differ from its catalog, or return an empty string."""
    store = machine.store
    if store is None:
        return f"{machine.name} is down"
    with store.view() as view:
        records = view.blobs(limit=100_000)
        named = {bytes(one.blob) for one in records if _should_hold(machine, view, one)}
    names = [path for path in machine.disk.names if path.startswith(f"{machine.blobs}/")]
    if not with_begun:
        names = [path for path in names if not path.startswith(f"{machine.blobs}/{BEGUN}/")]
    found = {blob_id_of_name(path.rpartition("/")[2]) for path in names if has_file(machine, path)}
    files = {bytes(blob) for blob in found if blob is not None}
    problems = []
    if named - files:
        problems.append(f"{len(named - files)} referenced blobs have no file")
    if files - named:
        problems.append(f"{len(files - named)} files are unreferenced or unlisted")
    temporary = [n for n in names if "/tmp/" in n and n.count("/") > machine.blobs.count("/") + 2]
    if temporary:
        problems.append(f"temporary files {temporary[:2]}")
    return f"{machine.name}: {', '.join(problems)}" if problems else ""

"""The checks at the end of a run, after all faults have ended and the cluster has settled."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from sos.base.errors import Corruption
from sos.blob.store.layout import TEMPORARY, blob_id_of_name
from sos.catalog.integrity.audit import audit
from sos.catalog.schema.model import BlobId, BlobRecord
from sos.catalog.store.catalog_store import verify_snapshot
from sos.catalog.store.reading.views import View
from tests.support.faults.simdisk import Inode

if TYPE_CHECKING:
    from tests.support.node_sim.cluster import Cluster
    from tests.support.node_sim.machine import Machine
    from tests.support.node_sim.processes import SimGateway
    from tests.support.node_sim.workloads.bank import Turn
    from tests.support.node_sim.workloads.clients import Clients

_COMPARE_AFTER_S: Final = 4.0
_READ_S: Final = 60.0
# Long enough for orphans to age, the GC watermark to rise, and a sweep to unlink them.
_SWEPT_S: Final = 90.0


def read_all(cluster: Cluster, clients: Clients, gateways: Sequence[SimGateway]) -> None:
    """P1: read the final keys through ``gateways``. The history checker judges the answers."""
    left = clients.read_through(gateways)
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
    wait_clean(cluster)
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
    audit(view.transaction, lambda *found: problems.append(found), lambda _: None)
    return problems


def wait_clean(cluster: Cluster) -> None:
    """P14: wait until every node has exactly the files for which it is listed."""

    def garbage() -> str:
        found = (_garbage_of(one, cluster.watch.blobs) for one in cluster.machines.values())
        return "; ".join(filter(None, found))

    if cluster.world.wait_for(lambda: not garbage(), _COMPARE_AFTER_S, step_s=0.5):
        return
    # Only a comparison, which is hourly, finds a file whose report was interrupted.
    for machine in cluster.machines.values():
        machine.member.replication.inventory.invalidate()
    if not cluster.world.wait_for(lambda: not garbage(), _SWEPT_S, step_s=1.0):
        cluster.watch.fail("P14", f"after the sweep: {garbage()}")


def _garbage_of(machine: Machine, blobs: dict[BlobId, BlobRecord]) -> str:
    """Describe how a node's files differ from the committed holders, or return an empty string."""
    named = {blob for blob, record in blobs.items() if machine.node_id in record.holders}
    paths = [path for path, entry in machine.disk.names.items() if isinstance(entry, Inode)]
    paths = [path for path in paths if path.startswith(machine.blob_directories)]
    files = set(filter(None, (blob_id_of_name(path.rpartition("/")[2]) for path in paths)))
    problems = []
    if named - files:
        problems.append(f"{len(named - files)} referenced blobs have no file")
    if files - named:
        problems.append(f"{len(files - named)} files are unreferenced or unlisted")
    if temporary := [path for path in paths if path.split("/")[-3] == TEMPORARY]:
        problems.append(f"temporary files {temporary[:2]}")
    return f"{machine.name}: {', '.join(problems)}" if problems else ""

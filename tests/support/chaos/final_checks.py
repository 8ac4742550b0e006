"""Checks of the promises that apply only to an idle cluster, after all faults are removed.

Each check yields one line per finding. The line begins with the name of the promise.
"""

import asyncio
import hashlib
import os
import re
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from sos.blob.store.verify import Expected, ReplicaState, check_replica
from sos.catalog.schema.model import BlobRecord, Fragment
from sos.cluster.bootstrap.identity import read_identity
from sos.host.storage.disk import SystemDisk
from sos.raft.log.journal import open_journal
from sos.tools.checkers.verify.directory import verify_directory
from sos.tools.checkers.verify.readonly import ReadOnlyDisk
from tests.support.chaos.cluster import ChaosCluster
from tests.support.checkers.status_truth import Facts, overstatements, understatements
from tests.support.cluster.nodes import CLUSTER_KEY, MASTER_KEY, ROOT_SECRET_KEY, TestNode
from tests.support.cluster.objects import (
    catalog_view,
    referenced_blobs,
    temporary_files,
)

_CLEAN_S: Final = 40.0  # orphans are deleted only after a minimum age
_HEALTHY_S: Final = 120.0
_STALE_S: Final = 20.0  # a status may lag behind the files for this long
_EQUAL_S: Final = 20.0
_SECRETS: Final = (ROOT_SECRET_KEY, CLUSTER_KEY, MASTER_KEY)
_PAGE: Final = 1000


def catalogs_agree(nodes: Sequence[TestNode]) -> Iterator[str]:
    """P11: at the same applied index, all catalogs have the same digests."""
    end = time.monotonic() + _EQUAL_S
    while time.monotonic() < end:
        seen = []
        for node in nodes:
            with catalog_view(node) as view:
                digests = view.digests()
                seen.append((view.applied_index, digests.chain, digests.record_sum))
        if len({index for index, _, _ in seen}) == 1:
            if len(set(seen)) != 1:
                yield f"state: the catalogs differ at index {seen[0][0]}"
            return
        time.sleep(0.05)
    yield "state: the nodes never reached the same applied index"


def inventories_are_clean(nodes: Sequence[TestNode], replicas: int | None = None) -> Iterator[str]:
    """P12, P14: after garbage collection, each node holds exactly the blobs that its catalog gives
    it, and each blob has exactly ``replicas`` replicas. None means one on every node. An
    encoded blob has each fragment on another member.
    """
    end = time.monotonic() + _CLEAN_S
    while found := [text for node in nodes for text in _inventory_problems(node, replicas)]:
        if time.monotonic() > end:
            break
        time.sleep(0.1)
    yield from found


def _inventory_problems(node: TestNode, replicas: int | None) -> Iterator[str]:
    left = {bytes.fromhex(file.name) for file in replica_files(node)}
    records = referenced_blobs(node)
    with catalog_view(node) as view:
        members = {member.node for member in view.members()}
    own = {member for member in members if member.startswith(f"{node.name}@")}
    named = {record.blob for record in records if own.intersection(record.holders)}
    for record in records:
        if record.scheme and len(members.intersection(record.nodes)) != record.scheme.total:
            yield f"clean: {node.name} lists a {record.scheme} blob on {record.nodes}"
    replicated = [record for record in records if record.is_replicated]
    if replicas is None:
        named |= {record.blob for record in replicated}
    else:
        counts = Counter(len(members.intersection(record.holders)) for record in replicated)
        if set(counts) - {replicas}:
            yield f"clean: {node.name} counts these blobs by number of replicas: {dict(counts)}"
    temporary = temporary_files(node)
    temporary += [str(path) for disk in node.blob_disks for path in disk.glob("tmp/*/*")]
    if left != named or temporary:
        yield (
            f"clean: {node.name} lacks {len(named - left)} blobs, "
            f"has {len(left - named)} unreferenced blobs "
            f"and {len(temporary)} temporary files {temporary[:3]}"
        )


def replica_files(node: TestNode) -> list[Path]:
    """Return the blob files on all disks of a node."""
    return [file for directory in node.blob_directories for file in directory.glob("??/*")]


async def status_is_true(bed: ChaosCluster) -> list[str]:
    """P27: after a scrub, no status is better than the files, and every node becomes healthy."""
    began_s = true_at_s = time.monotonic()
    while True:
        facts = await asyncio.to_thread(_read_facts, bed)
        untrue, pending = [], []
        for node in bed.nodes:
            if (status := await bed.status(node, timeout_s=5.0)) is None:
                pending.append(f"{node.name} gives no status")
                continue
            untrue += overstatements(status, facts)
            pending += understatements(status, facts)
        now_s = time.monotonic()
        if not untrue:
            true_at_s = now_s
        if not (untrue or pending) or now_s > min(true_at_s + _STALE_S, began_s + _HEALTHY_S):
            return [f"status: {text}" for text in untrue or pending]
        await asyncio.sleep(1.0)


def _read_facts(bed: ChaosCluster) -> Facts:
    bodies = [record for record in referenced_blobs(bed.nodes[0]) if record.parent is None]
    return Facts(
        files={
            record.blob.hex(): {
                node.name
                for node in bed.nodes
                for file in record.fragments or [record]
                if _is_intact(node, file)
            }
            for record in bodies
        },
        schemes={record.blob.hex(): record.scheme for record in bodies if record.scheme},
        zones=bed.zones,
        voters=set(bed.names),
        replicas=bed.replicas,
    )


def _is_intact(node: TestNode, file: BlobRecord | Fragment) -> bool:
    expected = Expected(blob_id=file.blob, size_bytes=file.size_bytes, crc64=file.crc64)
    checked = (check_replica(SystemDisk(), str(path), expected) for path in node.blob_directories)
    return any(one.state is ReplicaState.SOUND for one in checked)


def directories_are_intact(nodes: Sequence[TestNode]) -> Iterator[str]:
    """P7, P11, P22: verify the catalog rows and digest, journal and replicas of stopped nodes."""
    for node in nodes:
        report = verify_directory(node.data)
        for finding in report.findings:
            if finding.is_damage:
                yield f"sound: {node.name}: {finding.part} {finding.where}: {finding.what}"


def journals_agree(nodes: Sequence[TestNode]) -> Iterator[str]:
    """P10: the journals of the stopped nodes hold the same entry at each applied index."""
    entries: dict[int, tuple[str, bytes]] = {}
    for node in nodes:
        disk = ReadOnlyDisk()
        found = read_identity(disk, str(node.data))
        assert found is not None
        journal = open_journal(
            disk, str(node.data / "journal"), incarnation=found.identity.incarnation
        )
        with catalog_view(node) as view:
            applied = view.applied_index  # later entries may be uncommitted
        at = journal.first_index
        while at <= min(journal.last_index, applied):
            page = journal.read_entries(at, _PAGE, 1 << 22)
            for command, index, term in page:
                digest = hashlib.sha256(b"%d" % term + command).digest()
                name, other = entries.setdefault(index, (node.name, digest))
                if other != digest and index <= applied:
                    yield f"log: {name} and {node.name} differ at index {index}"
                    return
            at += len(page)
        journal.close()


def logs_are_clean(nodes: Sequence[TestNode]) -> Iterator[str]:
    """P21: no log contains a secret or a traceback."""
    for node in nodes:
        text = node.log_path.read_text(errors="replace")
        for secret in _SECRETS:
            if secret in text:
                yield f"quiet: a secret appears in the log of {node.name}"
        for match in re.finditer("Traceback", text):
            yield f"quiet: {node.name}: {text[match.start() - 200 : match.start() + 1500]}"
            break


# --- resources ------------------------------------------------------------------------------------
@dataclass(frozen=True, slots=True, kw_only=True)
class Usage:
    """The resource usage of one process or one disk.

    ``mapped_bytes`` counts resident file pages, mostly of the catalog. The kernel reclaims them on
    demand, so only ``memory_bytes`` can show a leak.
    """

    memory_bytes: int = 0
    mapped_bytes: int = 0
    descriptors: int = 0
    threads: int = 0
    disk_bytes: int = 0


def usage(nodes: Sequence[TestNode]) -> dict[str, Usage]:
    """Return usage keyed by "NODE PROCESS" for processes and by "NODE" for data directories."""
    found = {}
    for node in nodes:
        if node.process is None:
            continue
        pids = {"supervisor": node.process.pid, **node.children()}
        for name, pid in pids.items():
            try:
                found[f"{node.name} {name}"] = _of_process(pid)
            except OSError:
                continue  # the process has just exited
        found[node.name] = Usage(disk_bytes=_disk_bytes(node.data))
    return found


def _of_process(pid: int) -> Usage:
    status = Path(f"/proc/{pid}/status").read_text()
    fields = dict(line.split(":\t", 1) for line in status.splitlines() if ":\t" in line)
    return Usage(
        memory_bytes=int(fields["RssAnon"].split()[0]) * 1024,
        mapped_bytes=int(fields["RssFile"].split()[0]) * 1024,
        descriptors=len(os.listdir(f"/proc/{pid}/fd")),
        threads=int(fields["Threads"]),
    )


def _disk_bytes(directory: Path) -> int:
    total = 0
    for root, _, files in os.walk(directory):
        for name in files:
            try:
                total += os.stat(os.path.join(root, name)).st_blocks * 512
            except FileNotFoundError:
                continue
    return total

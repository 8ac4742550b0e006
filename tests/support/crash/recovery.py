"""Runs a node's real start-up on a directory left by a crash, and checks the node's promises.

``python -m tests.support.crash.recovery`` writes one JSON line for each line that it reads. It runs
as a subprocess so that a directory that causes a fatal signal can be identified. The start-up steps
are those of ``sos.node.core_main`` and ``sos.node.gateway``, without sockets.
"""

import json
import sys
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final

from sos.base.errors import SosError
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import SystemClock
from sos.base.timing.slowdown import Slowdown
from sos.blob.store.files import BlobFiles, prepare_directories
from sos.blob.store.layout import blob_path
from sos.blob.store.reader import OpenedFile
from sos.catalog.integrity.probe import probe
from sos.catalog.schema.codec import decode_formation
from sos.catalog.schema.model import BlobId
from sos.catalog.store.catalog_store import CatalogStore
from sos.cluster.bootstrap.identity import Formed
from sos.cluster.bootstrap.identity_file import parse_identity
from sos.cluster.recovery.directory_checks import check_parts, has_catalog
from sos.cluster.schedulers.snapshot_install import decode_point
from sos.config.model import Config
from sos.host.storage.disk import SystemDisk, SystemFile
from sos.host.storage.disk_interface import FileIdentity
from sos.node.core import startup
from sos.raft.apply import decode_entry
from sos.raft.log.journal import FileJournal
from sos.raft.member_list import MemberList
from sos.raft.node import RaftNode
from tests.support.clock import ManualIds
from tests.support.node_sim.cluster import node_config

ANY_SIZE: Final = -1  # The size of a blob that was reported without one.


@dataclass(slots=True)
class Promises:
    """What a node had promised to other nodes when it crashed. Indexes are log indexes."""

    node: str = ""
    has_formed: bool = False
    term: int = 0
    voted_for: str = ""
    holds: int = 0  # The highest index that the node acknowledged to a leader or applied.
    holds_term: int = 0
    committed: int = 0  # The highest index that any node committed.
    chains: dict[int, str] = field(default_factory=dict)  # The catalog digest at each index.
    # The size of each blob that a command lists as stored on this node.
    blobs: dict[str, int] = field(default_factory=dict)

    def as_json(self) -> str:
        return json.dumps(asdict(self))

    @classmethod
    def from_json(cls, text: str) -> Promises:
        fields = json.loads(text)
        fields["chains"] = {int(index): chain for index, chain in fields["chains"].items()}
        return cls(**fields)


class PromiseViolated(Exception):
    """The recovered node violates a promise."""


class SameDisk(SystemDisk):
    """Reports the inode recorded in the identity file, so the directory does not look copied."""

    def _file(self, fd: int, path: str) -> SystemFile:
        return _SameFile(fd, path)


class _SameFile(SystemFile):
    __slots__ = ()

    def identity(self) -> FileIdentity:
        if self._path.endswith("/identity"):
            parsed = parse_identity(self.pread(self.size(), 0))
            if parsed is not None:
                return parsed[1]
        return super().identity()


class _NoLinks:
    """A transport without connected peers."""

    def send(self, peer: str, frame: bytes, /) -> bool:
        return False

    def flush(self) -> None:
        """Do nothing, because no frame is ever queued."""


def recover(directory: str, promises: Promises, *, blobs: bool = True) -> None:
    """Start a node on ``directory`` and check ``promises``.

    ``blobs`` also runs a gateway's start-up, which doubles the cost. Raises PromiseViolated if a
    promise is violated. Any exception from the start-up itself is also a failure.
    """
    config = node_config(directory, promises.node.partition("@")[0])
    disk = SameDisk()
    opened = startup.open_directory(config, disk=disk, ids=ManualIds(), clock=SystemClock())
    try:
        check_parts(opened.directory)
        identity = opened.directory.identity
        if not isinstance(identity.formation, Formed):
            if promises.has_formed:
                raise PromiseViolated("P9: the node lost its formation record")
            return
        journal = startup.open_log(config, opened.directory, disk=disk)
        if has_catalog(opened.directory):
            probe(opened.directory.part("catalog"))
        record = decode_formation(identity.formation.record)
        store = startup.open_catalog(opened.directory, record, journal)
        try:
            _check_log(config, store, journal, promises)
        finally:
            store.close()
            journal.close()
        if blobs:
            _remove_leftovers(directory, disk)
        _check_blobs(directory, disk, promises)
    finally:
        opened.lock.close()


def _check_log(
    config: Config, store: CatalogStore, journal: FileJournal, promises: Promises
) -> None:
    boundary, listed = store.boundary(), store.members()
    RaftNode(
        self_id=promises.node,
        members=MemberList.of(listed.members, epoch=listed.epoch),
        journal=journal,
        machine=store,
        links=_NoLinks(),
        clock=SystemClock(),
        slowdown=Slowdown(),
        ids=ManualIds(),
        installed_at=None if boundary is None else decode_point(boundary),
    )
    term, voted_for = journal.getCurrentTerm(), journal.getVotedForNodeId()
    if term < promises.term:
        raise PromiseViolated(f"P9: term {term} after a vote in {promises.term}")
    if term == promises.term and promises.voted_for not in ("", voted_for):
        raise PromiseViolated(
            f"P9: in term {term} the vote was {promises.voted_for}, now {voted_for}"
        )
    applied = store.applied()[0]
    if max(applied, journal.last_index) < promises.holds:
        raise PromiseViolated(
            f"P1: the log ends at {journal.last_index}, {promises.holds} was acknowledged"
        )
    if not journal.first_index <= applied + 1 <= journal.last_index + 1:
        raise PromiseViolated(
            f"P22: applied {applied}, log {journal.first_index} to {journal.last_index} is detached"
        )
    _check_chain(store, promises)
    stop = min(journal.last_index, promises.committed) + 1
    if stop > applied + 1:
        entries = journal.read_entries(applied + 1, stop - applied - 1, 1 << 30)
        store.apply([decode_entry(entry) for entry in entries])
        _check_chain(store, promises)


def _check_chain(store: CatalogStore, promises: Promises) -> None:
    applied = store.applied()[0]
    with store.view() as view:
        chain = view.digests().chain.hex()
    if promises.chains.get(applied, chain) != chain:
        raise PromiseViolated(f"P11: the catalog digest differs at index {applied}")


def _remove_leftovers(directory: str, disk: SameDisk) -> None:
    blobs = f"{directory}/blobs"
    prepare_directories(blobs, disk)
    files = BlobFiles(blobs, on_fatal=_raise, disk=disk, reserve_bytes=0)
    files.home._remove_leftovers()
    files.close()


def _check_blobs(directory: str, disk: SameDisk, promises: Promises) -> None:
    blobs = f"{directory}/blobs"
    for name, size_bytes in promises.blobs.items():
        blob = BlobId(bytes.fromhex(name))
        try:
            opened = OpenedFile(disk, blob_path(blobs, blob), blob)
        except (FileNotFoundError, SosError) as error:
            raise PromiseViolated(f"P12: blob {name}: {error}") from error
        opened.verify_all()
        if size_bytes not in (ANY_SIZE, opened.layout.size_bytes):
            raise PromiseViolated(f"P7: blob {name} has {opened.layout.size_bytes} bytes")
        opened.close()


def _raise(error: SosError) -> None:
    raise error


def _handle(request: dict[str, Any], promises: Promises) -> str:
    """Return the problem found, or "" if there is none."""
    try:
        recover(request["directory"], promises, blobs=request["twice"])
        if request["twice"]:  # A second start must pass the same checks.
            recover(request["directory"], promises)
    except (Exception, SystemExit) as error:  # noqa: BLE001 - a start may raise nothing at all
        return f"{type(error).__name__}: {error}"
    return ""


def main() -> None:
    log.configure(level="error")
    promises = Promises()
    for line in sys.stdin:
        request = json.loads(line)
        if "promises" in request:
            promises = Promises.from_json(Path(request["promises"]).read_text())
        sys.stdout.write(json.dumps(_handle(request, promises)) + "\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()

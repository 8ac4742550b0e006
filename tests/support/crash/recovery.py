"""The real start of a node on a directory that a crash left, and what must be true of it then.

``python -m tests.support.crash.recovery``: answers one line of JSON for each it reads, so that a directory which ends the process
by a signal is told apart. The start is that of ``sos.node.core_main`` and ``sos.node.gateway``, without sockets.
"""

from __future__ import annotations

import json
import sys
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final

from sos.base.clock import ManualIds, SystemClock
from sos.base.errors import SosError
from sos.base.telemetry import log
from sos.blob.store.files import BlobFiles, prepare_directories
from sos.blob.store.layout import blob_path
from sos.blob.store.reader import OpenedFile
from sos.catalog.integrity.probe import probe
from sos.catalog.schema.codec import decode_formation
from sos.catalog.schema.model import BlobId
from sos.catalog.store.catalog_store import CatalogStore
from sos.cluster.bootstrap.identity import Formed
from sos.cluster.bootstrap.identity_file import parse_identity
from sos.cluster.member_list import to_raft_list
from sos.cluster.recovery.directory_checks import check_parts, has_catalog
from sos.cluster.schedulers.snapshot_install import decode_point
from sos.config.loader import Config
from sos.host.disk import FileIdentity, SystemDisk, SystemFile
from sos.node import startup
from sos.raft.apply import _log_entry
from sos.raft.log.journal import FileJournal
from sos.raft.node import RaftNode
from tests.support.node_sim.cluster import node_config

ANY_SIZE: Final = -1  # of a blob whose size nobody told with it


@dataclass(slots=True)
class Promises:
    """What one node had told others when it died. Indexes are those of the log."""

    node: str = ""
    has_formed: bool = False
    term: int = 0
    voted_for: str = ""
    holds: int = 0  # acknowledged to a leader, or applied here
    holds_term: int = 0
    committed: int = 0  # by anybody
    chains: dict[int, str] = field(default_factory=dict)  # index -> digest of the catalog there
    blobs: dict[str, int] = field(default_factory=dict)  # named by a command as being here -> bytes

    def as_json(self) -> str:
        return json.dumps(asdict(self))

    @classmethod
    def from_json(cls, text: str) -> Promises:
        told = json.loads(text)
        told["chains"] = {int(index): chain for index, chain in told["chains"].items()}
        return cls(**told)


class Broken(Exception):
    """A promise is not kept."""


class SameDisk(SystemDisk):
    """The directory is where it was: only a copy has other inodes than its identity tells."""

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
    """Nobody is connected."""

    def send(self, peer: str, frame: bytes, /) -> bool:
        return False

    def flush(self) -> None:
        """Nothing waits."""


def recover(directory: str, promises: Promises, *, blobs: bool = True) -> None:
    """Start on ``directory`` and look; ``blobs``: also as a gateway does, which costs as much as all the rest.

    Raises: Broken, and whatever a start raises, which is as bad.
    """
    config = node_config(directory, promises.node.partition("@")[0])
    disk = SameDisk()
    opened = startup.open_directory(config, disk=disk, ids=ManualIds(), clock=SystemClock())
    try:
        check_parts(opened.directory)
        identity = opened.directory.identity
        if not isinstance(identity.formation, Formed):
            if promises.has_formed:
                raise Broken("P9: the node forgot its cluster")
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
        members=to_raft_list(listed.members, epoch=listed.epoch),
        journal=journal,
        machine=store,
        links=_NoLinks(),
        clock=SystemClock(),
        ids=ManualIds(),
        installed_at=None if boundary is None else decode_point(boundary),
    )
    term, voted_for = journal.getCurrentTerm(), journal.getVotedForNodeId()
    if term < promises.term:
        raise Broken(f"P9: term {term} after a vote in {promises.term}")
    if term == promises.term and promises.voted_for not in ("", voted_for):
        raise Broken(f"P9: in term {term} it voted for {promises.voted_for}, now for {voted_for}")
    applied = store.applied()[0]
    if max(applied, journal.last_index) < promises.holds:
        raise Broken(f"P1: the log ends at {journal.last_index}, {promises.holds} was acknowledged")
    if not journal.first_index <= applied + 1 <= journal.last_index + 1:
        raise Broken(
            f"P22: applied {applied}, log {journal.first_index} to {journal.last_index} is detached"
        )
    _check_chain(store, promises)
    stop = min(journal.last_index, promises.committed) + 1
    if stop > applied + 1:
        entries = journal.read_entries(applied + 1, stop - applied - 1, 1 << 30)
        store.apply([_log_entry(entry) for entry in entries])
        _check_chain(store, promises)


def _check_chain(store: CatalogStore, promises: Promises) -> None:
    applied = store.applied()[0]
    with store.view() as view:
        chain = view.digests().chain.hex()
    if promises.chains.get(applied, chain) != chain:
        raise Broken(f"P11: another digest at {applied}")


def _remove_leftovers(directory: str, disk: SameDisk) -> None:
    blobs = f"{directory}/blobs"
    prepare_directories(blobs, disk)
    files = BlobFiles(blobs, on_fatal=_never, disk=disk, reserve_bytes=0)
    files._remove_leftovers()
    files.close()


def _check_blobs(directory: str, disk: SameDisk, promises: Promises) -> None:
    blobs = f"{directory}/blobs"
    for name, size_bytes in promises.blobs.items():
        blob = BlobId(bytes.fromhex(name))
        try:
            opened = OpenedFile(disk, blob_path(blobs, blob), blob)
        except (FileNotFoundError, SosError) as error:
            raise Broken(f"P12: blob {name}: {error}") from error
        opened.verify_all()
        if size_bytes not in (ANY_SIZE, opened.layout.size_bytes):
            raise Broken(f"P7: blob {name} has {opened.layout.size_bytes} bytes")
        opened.close()


def _never(error: SosError) -> None:
    raise error


def _answer(question: dict[str, Any], promises: Promises) -> str:
    """What is wrong; empty if nothing is."""
    try:
        recover(question["directory"], promises, blobs=question["twice"])
        if question["twice"]:  # a second start changes nothing
            recover(question["directory"], promises)
    except (Exception, SystemExit) as error:  # noqa: BLE001 - a start may raise nothing at all
        return f"{type(error).__name__}: {error}"
    return ""


def main() -> None:
    log._threshold = 100
    promises = Promises()
    for line in sys.stdin:
        question = json.loads(line)
        if "promises" in question:
            promises = Promises.from_json(Path(question["promises"]).read_text())
        sys.stdout.write(json.dumps(_answer(question, promises)) + "\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()

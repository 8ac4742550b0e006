"""Verifies one data directory part by part, without writing to it."""

import json
import os
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from msgspec import Struct

from sos.base.errors import (
    DAMAGE_NOTE_NAME,
    FatalStop,
    NewerFormat,
    SosError,
    StartRefused,
    cause_of,
    is_shortage,
)
from sos.catalog.store.environment import has_pointer
from sos.cluster.bootstrap import quarantine
from sos.cluster.bootstrap.identity import (
    IDENTITY_NAME,
    LOCK_NAME,
    MARK_NAME,
    PARTS,
    RESTORING_NAME,
    Empty,
    Formed,
    Identity,
    read_identity,
    unfinished_restore_message,
)
from sos.config.drive_paths import RECORD_NAME, is_drive, store_of
from sos.host.filesystem import files, lookup
from sos.host.process.child import child_command
from sos.host.process.signals import is_crash, is_killed
from sos.host.storage.io_errors import is_disk_fault
from sos.node.drives.files import read_record
from sos.node.supervision.disk_errors import inaccessible_path
from sos.raft.log.journal import FileJournal, open_journal
from sos.raft.snapshot import detached_message, will_attach
from sos.raft.transport.boot_numbers import BOOTS_NAME, decode_boots
from sos.tools.checkers.verify.findings import Finding, Progress, shortage_message
from sos.tools.checkers.verify.readonly import ReadOnlyDisk

_PROGRESS_BYTES: Final = 16 * 1024 * 1024
_ERROR_CHARS: Final = 300

OnProgress = Callable[[Progress], None]
OnFinding = Callable[[Finding], None]


class NotVerifiable(SosError):
    """The directory cannot be verified, for example because a node is running on it."""


class VerifyReport(Struct, kw_only=True):
    """The result of a verification. ``facts`` holds indexes and counts as JSON values."""

    node: str = ""
    epoch: int = 0
    findings: list[Finding] = []
    facts: dict[str, Any] = {}

    @property
    def is_clean(self) -> bool:
        return not any(finding.is_damage for finding in self.findings)


def verify_directory(
    path: Path,
    *,
    on_progress: OnProgress = lambda _: None,
    on_finding: OnFinding = lambda _: None,
) -> VerifyReport:
    """Verify everything in the data directory of a stopped node. Raises: NotVerifiable."""
    try:
        with _locked(path):
            _check_permissions(path)
            return _Verification(path, on_progress, on_finding).run()
    except (NewerFormat, OSError, MemoryError) as error:
        _raise_unless_damage(error)
        if is_disk_fault(error):
            raise NotVerifiable(f"{path} cannot be read: {error}") from error
        raise


def _raise_unless_damage(error: BaseException) -> None:
    """Raise NotVerifiable if ``error`` is no evidence of damage to the directory."""
    if isinstance(error, NewerFormat):
        raise NotVerifiable(str(error)) from error
    if is_shortage(error):
        raise NotVerifiable(shortage_message(error)) from error


def _check_permissions(path: Path) -> None:
    try:
        if (closed := inaccessible_path(path, os.R_OK)) is not None:
            raise _permission_error(closed)
    except OSError as error:
        if not is_disk_fault(error):  # The check of the failing part reports a fault as damage.
            raise


def _permission_error(path: str | Path) -> NotVerifiable:
    return NotVerifiable(f"{path} is not readable by this user: check its owner and permissions")


@contextmanager
def _locked(path: Path) -> Iterator[None]:
    """Hold the directory's lock through a read-only descriptor, so that no node can start."""
    if not lookup.is_dir(path):
        raise NotVerifiable(f"{path}: no such directory")
    if lookup.name_exists(path / RESTORING_NAME):
        raise NotVerifiable(unfinished_restore_message(str(path)))
    try:
        descriptor = files.open_for_lock(path / LOCK_NAME)
    except FileNotFoundError:
        descriptor = None
    except OSError as error:
        raise NotVerifiable(f"{path} cannot be read: {error.strerror}") from error
    # A backup may omit the lock file. A starting node creates it before anything else.
    if descriptor is None:
        if not lookup.name_exists(path / IDENTITY_NAME):
            store_of(str(path))  # This raises if a disk fault hides a converted volume's store.
            raise NotVerifiable(f"{path} is not a data directory: it has no identity")
        yield
        if os.path.lexists(path / LOCK_NAME):
            raise NotVerifiable(
                f"{path} was opened by another process meanwhile: the findings are not reliable"
            )
        return
    try:
        try:
            files.lock(descriptor)
        except BlockingIOError as error:
            raise NotVerifiable(
                f"{path} is in use by a running node, or another command: stop it first, or use "
                "`sos scrub --now`"
            ) from error
        yield
    finally:
        os.close(descriptor)


class _Verification:
    """The state of one verification."""

    def __init__(self, path: Path, on_progress: OnProgress, on_finding: OnFinding) -> None:
        self._path = path
        self._on_progress = on_progress
        self._on_finding = on_finding
        self._report = VerifyReport()

    def run(self) -> VerifyReport:
        disk = ReadOnlyDisk()
        identity = self._identity(disk)
        if identity is None:
            self._blobs_alone()
            return self._report
        self._report.node = identity.node
        self._report.epoch = identity.epoch
        self._marks(identity)
        with self._reading(DAMAGE_NOTE_NAME):
            self._start_markers(disk, identity)
        with self._reading(quarantine.QUARANTINE_NAME, is_needed=False):
            self._quarantined(disk)
        with self._reading(BOOTS_NAME):
            self._boots()
        with self._reading(RECORD_NAME):
            if is_drive(str(self._path)) and read_record(str(self._path)) is None:
                self._damage("identity", RECORD_NAME, "fails its checks")
        journal = self._journal(identity)
        try:
            self._catalog(identity, journal)
        finally:
            if journal is not None:
                journal.close()
        return self._report

    def _catalog(self, identity: Identity, journal: FileJournal | None) -> None:
        try:
            has_catalog = has_pointer(self._path / "catalog")
        except OSError as error:
            _raise_unless_damage(error)
            self._damage("catalog", "catalog/current", f"cannot be read: {error.strerror}")
            self._blobs_alone()
            return
        if has_catalog:
            how = self._run_child(identity.node)
            self._check_consistency(identity, journal)
            if how is None:
                return
            self._damage(
                "catalog", "catalog", f"the reader of the catalog and its blobs ended {how}"
            )
        elif self._report.facts.get("journal_last", 0) > 1 or self._report.facts.get("term", 0) > 0:
            self._damage(
                "catalog", "catalog/current", "missing, and the journal beside it is not empty"
            )
        self._blobs_alone()

    def _blobs_alone(self) -> None:
        if (how := self._run_child()) is not None:
            self._damage("blobs", "blobs", f"the reader of the blobs ended {how}")

    def _found(self, finding: Finding) -> None:
        self._report.findings.append(finding)
        self._on_finding(finding)

    def _damage(self, part: str, where: str, what: str) -> None:
        self._found(Finding(part=part, where=where, what=what))

    def _note(self, part: str, where: str, what: str) -> None:
        self._found(Finding(part=part, where=where, what=what, is_damage=False))

    @contextmanager
    def _reading(self, name: str, *, is_needed: bool = True) -> Iterator[None]:
        """Turn a read error in an auxiliary file into a finding, so that verification continues.

        Raises: NotVerifiable.
        """
        try:
            yield
        except PermissionError as error:
            raise _permission_error(error.filename) from error
        except OSError as error:
            _raise_unless_damage(error)
            record = self._damage if is_needed else self._note
            record("identity", name, f"cannot be read: {error.strerror}")

    # --- parts ------------------------------------------------------------------------------------
    def _identity(self, disk: ReadOnlyDisk) -> Identity | None:
        try:
            found = read_identity(disk, str(self._path))
        except (StartRefused, FatalStop) as error:
            _raise_unless_damage(error)
            self._damage("identity", "identity", cause_of(error))
            self._note("identity", "identity", "unusable, so journal and catalog were not read")
            return None
        if found is None:
            self._note("identity", "identity", "none: this node never started, or was emptied")
            return None
        if found.is_copy:
            what = "this directory is a copy of the one that the node wrote; it will not be started"
            self._note("identity", "identity", what)
        formation = found.identity.formation
        if isinstance(formation, Empty):
            self._note("identity", "identity", "the node belongs to no cluster yet")
        return found.identity

    def _marks(self, identity: Identity) -> None:
        """Check that each part is marked with the node's incarnation."""
        for part in PARTS:
            name = f"{part}/{MARK_NAME}"
            with self._reading(name):
                if (self._path / name).read_bytes() != f"{identity.incarnation}\n".encode():
                    what = f"does not belong to incarnation {identity.incarnation}"
                    self._damage("identity", name, what)

    def _start_markers(self, disk: ReadOnlyDisk, identity: Identity) -> None:
        """Report the node's own markers that prevent a start even if every byte is intact."""
        if identity.left_behind:
            self._note("identity", "identity", "excluded by `sos recover`: the node cannot start")
        if identity.knows_more:
            self._note(
                "identity", "identity", "has writes that a majority forgot: the node cannot start"
            )
        note = quarantine.read_note(disk, str(self._path))
        if note is not None and note.is_about(identity):
            what = f"rejoins as an empty member once the others run without it: {note.why}"
            self._damage("identity", DAMAGE_NOTE_NAME, what)

    def _quarantined(self, disk: ReadOnlyDisk) -> None:
        for aside in quarantine.list_entries(disk, str(self._path)):
            self._note(
                "identity", os.path.relpath(aside.path, self._path), f"quarantined: {aside.why}"
            )

    def _boots(self) -> None:
        path = self._path / BOOTS_NAME
        if lookup.exists(path) and decode_boots(path.read_bytes()) is None:
            what = "fails its checks: the highest boot numbers of the other nodes are lost"
            self._damage("identity", BOOTS_NAME, what)

    def _journal(self, identity: Identity) -> FileJournal | None:
        """Open the journal as a starting node does, and return it still open.

        Opening checks every live record, the vote, and that they are consistent.
        """
        directory = self._path / "journal"
        try:
            if not lookup.is_dir(directory):
                self._damage("journal", "journal", "the directory is missing")
                return None
            total = sum(path.stat().st_size for path in directory.iterdir() if lookup.is_file(path))
        except OSError as error:
            _raise_unless_damage(error)
            self._damage("journal", "journal", f"cannot be read: {error}")
            return None
        done = reported = 0

        def on_read(count: int) -> None:
            nonlocal done, reported
            done += count
            if done - reported >= _PROGRESS_BYTES:
                reported = done
                self._on_progress(
                    Progress(part="journal", done=min(done, total), total=total, unit="bytes")
                )

        try:
            journal = open_journal(
                ReadOnlyDisk(on_read), str(directory), incarnation=identity.incarnation
            )
        except (StartRefused, FatalStop) as error:
            _raise_unless_damage(error)
            self._damage("journal", "journal", cause_of(error))
            return None
        facts = self._report.facts
        facts["journal_first"] = journal.first_index
        facts["journal_last"] = journal.last_index
        facts["term"] = journal.getCurrentTerm()
        if journal.recovered.torn_tail:
            what = "the tail was never synced: the next start truncates it without data loss"
            self._note("journal", "journal", what)
        return journal

    def _run_child(self, *node: str) -> str | None:
        """Verify the catalog of ``node`` and its blobs, or only the blobs if no node is given.

        Returns None after a normal exit of the child, and otherwise how the child ended.

        Raises: NotVerifiable.
        """
        has_begun = is_whole = False
        with subprocess.Popen(  # noqa: S603 - our own interpreter and module names
            child_command("sos.tools.checkers.verify.catalog", str(self._path), *node),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        ) as process:
            assert process.stdout is not None
            for line in process.stdout:
                has_begun = True
                is_whole = self._take(json.loads(line)) or is_whole
            _, stderr = process.communicate()
        if is_whole and process.returncode == 0:
            return None
        last = stderr.strip().rpartition("\n")[2][-_ERROR_CHARS:]
        code = process.returncode
        how = f"of {signal.Signals(-code).name}" if code < 0 else f"with {code}: {last}"
        if not has_begun or is_killed(code) or (code < 0 and not is_crash(code)):
            raise NotVerifiable(
                f"not checked to the end: its reader ended {how}, possibly for lack of memory "
                "(see `dmesg`)"
            )
        return how

    def _take(self, document: dict[str, Any]) -> bool:
        """Process a line of the child, and return whether it is the last. Raises: NotVerifiable."""
        if "finding" in document:
            self._found(Finding(**document["finding"]))
        elif "progress" in document:
            self._on_progress(Progress(**document["progress"]))
        elif "facts" in document:
            self._report.facts |= document["facts"]
        elif "refusal" in document:
            raise NotVerifiable(document["refusal"])
        return "end" in document

    def _check_consistency(self, identity: Identity, journal: FileJournal | None) -> None:
        """Check that journal, catalog and identity belong to the same cluster and point in time."""
        facts = self._report.facts
        formation = identity.formation
        applied = facts.get("applied_index")
        if applied is None:
            return
        if isinstance(formation, Formed) and formation.cluster_id.hex() != facts["cluster_id"]:
            self._damage("catalog", "catalog", "belongs to another cluster than the identity")
        if journal is None:
            return
        point = (applied, facts["applied_term"])
        what = detached_message(journal, point)
        if not will_attach(journal, point, is_as_installed=facts["is_as_installed"]):
            if applied < journal.first_index:
                self._damage("catalog", "catalog", f"{what}: an older copy")
            else:
                self._damage("journal", "journal", f"{what}: an older copy, or it lost its end")
        elif applied > max(journal.last_index, 1):
            self._note("journal", "journal", f"{what}: a start after a snapshot corrects this")

"""Determines which parts of a damaged directory `sos recover` can still use, and repairs it.

If the journal is intact and starts at the first entry, the catalog is rebuilt from it and nothing
is lost. An intact catalog is also usable, with the journal entries that follow it up to the first
gap. A compacted journal without a catalog is useless, unless only inline bodies are corrupt and
this node is the sole survivor. Those bodies are then taken from other members' catalogs, or given
up.

A sole survivor's lost vote is recreated. A lost identity file is reconstructed from the catalog and
the incarnation markers. The damage note stays until the new epoch is durable, so a node never
starts on a half-repaired directory, and an interrupted command can be repeated.
"""

import json
import os
import subprocess
from collections.abc import Sequence
from contextlib import closing, suppress
from copy import replace
from enum import Enum
from pathlib import Path
from shlex import quote
from typing import Final

from msgspec import Struct

from sos.base.errors import EXIT_DAMAGE, EXIT_DISK, Corruption, StartRefused
from sos.base.names.node_id import incarnation_of
from sos.base.timing.clock import Clock
from sos.catalog.schema.codec import decode_formation, encode_formation
from sos.catalog.schema.results import CatalogRepairResult
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.environment import (
    DATA_FILE,
    POINTER,
    generation_directory,
    read_pointer,
    remove_generations,
    write_pointer,
)
from sos.cluster.bootstrap import quarantine
from sos.cluster.bootstrap.identity import (
    MARK_NAME,
    DataDirectory,
    Empty,
    Formed,
    Identity,
    any_mark,
)
from sos.cluster.recovery.directory_checks import has_catalog, probe_catalog
from sos.host.filesystem import lookup
from sos.host.process.child import child_command
from sos.host.process.signals import is_crash
from sos.host.storage.atomic_file import remove_content, write_file
from sos.host.storage.disk_interface import Disk
from sos.raft.engine import NO_OP
from sos.raft.log.format import Entry
from sos.raft.log.journal import FileJournal, open_journal
from sos.raft.log.load import SEGMENT_SUFFIX, stopped
from sos.raft.log.unapplied import read_unapplied
from sos.raft.snapshot import holds

_DAMAGED_NAME: Final = "catalog.mdb"
_STAGED_SUFFIX: Final = ".new"
# The sequence number of a replica report has 31 bits for the boot number, and later starts need
# headroom. Unix time in seconds would overflow that in 2038.
_BOOT_MAX: Final = (1 << 31) - (1 << 24)


class SalvageMode(Enum):
    """How a damaged directory is salvaged. The values are shown to the operator."""

    ALL = "journal and catalog pass their checks"
    LOG = "its catalog is rebuilt from its journal, which is intact"
    VOTE = "its log and its catalog pass their checks; its vote is recreated"
    CATALOG = "its journal is unusable, but its catalog passes its checks"
    TAIL = "its catalog passes its checks, and the intact journal entries that follow it are kept"
    REPAIRED = "its catalog is rewritten from the intact records"


class Salvage(Struct, frozen=True, kw_only=True):
    """The result of examining a damaged directory.

    - ``damage``: what was found.
    - ``applied``: the index and term of the last entry in the catalog that the node continues with.
    - ``is_whole``: only the catalog or only the vote is damaged. With any other damage, entries
      that this node acknowledged may be lost.
    - ``bodies_lost``, ``adds_up``: the outcome of a catalog repair (see ``CatalogRepairResult``).
    - ``bodies_from``: the catalog files that were given for that repair.
    - ``tail``: the entries after ``applied`` that are kept from a damaged journal.
    """

    damage: str
    use: SalvageMode
    applied: tuple[int, int]
    is_whole: bool = False
    bodies_lost: int = 0
    adds_up: bool = True
    bodies_from: tuple[str, ...] = ()
    tail: tuple[Entry, ...] = ()


def remake_identity(disk: Disk, path: str, clock: Clock) -> DataDirectory:
    """Reconstruct a lost identity from the incarnation markers and the catalog.

    Nothing is written. Raises: StartRefused, if they do not identify a member.
    """
    identity = Identity(
        name="", incarnation=any_mark(disk, path), boot=0, epoch=0, formation=Empty()
    )
    directory = DataDirectory(disk, path, identity)
    if not has_catalog(directory):
        raise StartRefused(f"{path} has neither an identity nor a catalog: its owner is unknown")
    probe_catalog(directory)
    store = CatalogStore.open(Path(directory.part("catalog")))
    try:
        with store.view() as view:
            record = view.formation()
            listed = view.member_list()
    finally:
        store.close()
    own = [
        member for member in listed.members if incarnation_of(member.node) == identity.incarnation
    ]
    if not own:
        raise StartRefused(f"{path} belongs to no member: it has nothing that counts")
    formation = Formed(cluster_id=record.cluster_id, record=encode_formation(record))
    # The old boot number is lost. The Unix time is higher than any that a peer has seen.
    boot = min(clock.wall_ms() // 1000, _BOOT_MAX)
    identity = replace(
        identity, name=own[0].name, boot=boot, epoch=listed.epoch, formation=formation
    )
    return DataDirectory(disk, path, identity)


def examine(
    disk: Disk,
    directory: DataDirectory,
    damage: str,
    *,
    is_noted: bool = False,
    is_alone: bool = False,
    bodies_from: Sequence[str] = (),
    needs_blobs: bool = True,
) -> Salvage:
    """Determine which parts of the directory are usable. Raises: StartRefused, if none is.

    - ``is_noted``: the running node found damage that the checks of its parts may not show.
    - ``is_alone``: this node is the sole survivor, so no other catalog can differ from a
      repaired one.
    - ``bodies_from``: other members' catalog files, from which corrupt inline bodies are restored.
    - ``needs_blobs``: False for a caller that only reads the catalog and the log.
    """
    _check_marks(directory, is_alone=is_alone)
    wiped = directory.wiped_parts()
    if needs_blobs and "blobs" in wiped:
        raise StartRefused(
            f"{directory.part('blobs')} is missing or of another incarnation: this node is no "
            "survivor"
        )
    problems = [f"{directory.part(name)} is missing" for name in wiped]
    applied = None if "catalog" in wiped else _applied(directory, problems)
    journal = None if "journal" in wiped else _journal(disk, directory, problems)
    if journal is not None:
        try:
            is_attached = applied is not None and holds(journal, *applied)
            # Noted damage may be in a catalog that passes its checks. In that case, a rebuild from
            # a complete journal is preferred to using that catalog.
            if applied is not None and is_attached and not is_noted:
                return Salvage(damage=damage, use=SalvageMode.ALL, applied=applied)
            is_complete = journal.first_index <= 1 <= journal.last_index
            if is_complete and (applied is None or _is_up_to_date(journal, *applied)):
                is_whole = applied is None
                return Salvage(
                    damage=damage, use=SalvageMode.LOG, applied=(1, 0), is_whole=is_whole
                )
            if applied is not None and is_attached:
                return Salvage(damage=damage, use=SalvageMode.ALL, applied=applied)
            if applied is None and is_alone and "catalog" not in wiped:
                repaired = _try_catalog_repair(directory, damage, bodies_from, problems)
                if repaired is not None and holds(journal, *repaired.applied):
                    return repaired
            problems.append(f"the journal begins at entry {journal.first_index}")
        finally:
            journal.close()
    elif (
        applied is not None
        and is_alone
        and "journal" not in wiped
        and _lacks_only_vote(disk, directory, applied)
    ):
        return Salvage(damage=damage, use=SalvageMode.VOTE, applied=applied, is_whole=True)
    if applied is not None:
        tail = _read_tail(disk, directory, applied)
        use = SalvageMode.TAIL if tail else SalvageMode.CATALOG
        return Salvage(damage=damage, use=use, applied=applied, tail=tail)
    last = "restore the directory from a backup" if is_alone else "try it with this node alone"
    advice = _catalog_advice(directory) or (
        "only blob replicas can be salvaged, and `sos rejoin` keeps them: leave this "
        f"node out of --only; if there is no other, {last}"
    )
    found = "; ".join(problems)
    raise StartRefused(f"{found}: {advice}", exit_code=EXIT_DAMAGE)


def _mark_advice(directory: DataDirectory, mark: str | Path) -> str:
    return (
        "If the directory that contains it was always this node's: `echo "
        f"{directory.identity.incarnation} > {quote(str(mark))}`"
    )


def _check_marks(directory: DataDirectory, *, is_alone: bool) -> None:
    """Check the incarnation markers. Raises: StartRefused.

    Only an operator can know the owner of a part whose marker is corrupt.
    """
    if marks := directory.corrupt_marks():
        why = f"{marks[0]} is damaged. {_mark_advice(directory, marks[0])}; else remove that file"
        raise StartRefused(f"{why}; then repeat this", exit_code=EXIT_DAMAGE)
    if is_alone:
        _check_marks_are_there(directory)


def _check_marks_are_there(directory: DataDirectory) -> None:
    """Check that no marker is missing on a sole survivor. Raises: StartRefused.

    No peer could replace a part that is discarded.
    """
    journal = Path(directory.part("journal"))
    blobs = Path(directory.part("blobs"))
    if not lookup.exists(blobs):
        raise StartRefused(
            f"{blobs} is missing: put it back. To go on without it, and with an error for each "
            "object above 16 KiB: "
            f"`mkdir {quote(str(blobs))}` as the node's user; then repeat this"
        )
    has_log = any(lookup.glob(journal, f"*{SEGMENT_SUFFIX}"))
    for part in (blobs, journal) if has_log else (blobs,):
        if not lookup.exists(mark := part / MARK_NAME):
            why = f"{mark} is gone. {_mark_advice(directory, mark)}; else move that directory away"
            raise StartRefused(f"{why}; then repeat this", exit_code=EXIT_DAMAGE)


def _catalog_advice(directory: DataDirectory) -> str | None:
    """Return advice on how to restore the catalog's marker file or pointer file.

    Return None if both are intact, or if there is no catalog.
    """
    path = Path(directory.part("catalog"))
    data_files = lookup.glob(path, f"*/{DATA_FILE}")
    found = [file.parent.name for file in data_files if file.parent.name.isdigit()]
    if not found:
        return None
    if not lookup.exists(path / MARK_NAME):
        return (
            f"{path / MARK_NAME} is gone. {_mark_advice(directory, path / MARK_NAME)}; then "
            "repeat this"
        )
    with suppress(Corruption, FileNotFoundError):
        if str(read_pointer(path)) in found:
            return None
    # If there are several generations, one may be incomplete or outdated.
    return (
        f"`echo {found[0]} > {quote(str(path / POINTER))}`; then repeat this"
        if len(found) == 1
        else None
    )


def repair(disk: Disk, directory: DataDirectory, salvage: Salvage, clock: Clock) -> None:
    """Recreate the unusable parts, and move the old ones into quarantine.

    This is safe to repeat after a crash. Raises: StartRefused, FatalStop.
    """
    wall_ms = clock.wall_ms()
    if salvage.use is SalvageMode.LOG:
        formation = directory.identity.formation
        assert isinstance(formation, Formed)
        directory.reset_part("catalog", wall_ms=wall_ms, why=salvage.damage)
        CatalogStore.create(directory.part("catalog"), decode_formation(formation.record)).close()
    elif salvage.use is SalvageMode.CATALOG:
        directory.reset_part("journal", wall_ms=wall_ms, why=salvage.damage)
        _write_journal(disk, directory, directory.part("journal"), salvage)
    elif salvage.use is SalvageMode.TAIL:
        _replace_journal(disk, directory, salvage, wall_ms)
    elif salvage.use is SalvageMode.VOTE:
        with closing(journal_of(disk, directory, may_lack_vote=True)) as journal:
            journal.setCurrentTerm(journal.getCurrentTerm() + 1, None)
    elif salvage.use is SalvageMode.REPAIRED:
        _install_repaired_catalog(disk, directory, salvage, wall_ms)


def _write_journal(disk: Disk, directory: DataDirectory, path: str, salvage: Salvage) -> None:
    """Write a journal that continues the catalog. Raft decides whether its tail commits."""
    index, term = salvage.applied
    # These placeholder entries give snapshots of the catalog a boundary. They are never replicated.
    placeholders = [(NO_OP, index - 1, 0), (NO_OP, index, term)][-index:]
    journal = open_journal(disk, path, incarnation=directory.identity.incarnation)
    journal.reset_to([*placeholders, *salvage.tail])
    journal.setCurrentTerm(journal.term_at(journal.last_index), None)
    journal.close()


def _replace_journal(disk: Disk, directory: DataDirectory, salvage: Salvage, wall_ms: int) -> None:
    """Write the new journal before the old one is quarantined, so that a crash keeps the tail."""
    path = directory.part("journal")
    staged = path + _STAGED_SUFFIX
    incarnation = directory.identity.incarnation
    try:
        if disk.exists(path):
            if disk.exists(staged):
                remove_content(disk, staged)
            else:
                disk.mkdir(staged)
            _write_journal(disk, directory, staged, salvage)
            write_file(disk, staged, MARK_NAME, f"{incarnation}\n".encode())
            name = quarantine.quarantine_name(wall_ms, incarnation)
            quarantine.move_to_quarantine(
                disk, directory.path, name=name, part="journal", why=salvage.damage
            )
        disk.rename(staged, path)
        disk.fsync_directory(directory.path)
    except OSError as error:
        raise StartRefused(f"{path} cannot be repaired: {error}", exit_code=EXIT_DISK) from error


def _read_tail(disk: Disk, directory: DataDirectory, applied: tuple[int, int]) -> tuple[Entry, ...]:
    """Return the intact entries that follow the catalog. Raises: FatalStop."""
    path = directory.part("journal")
    if not disk.exists(path):  # ``_replace_journal`` may have been interrupted.
        path += _STAGED_SUFFIX
    elif "journal" in directory.wiped_parts():
        return ()
    incarnation = directory.identity.incarnation
    try:
        return tuple(read_unapplied(disk, path, incarnation=incarnation, applied=applied))
    except OSError as error:
        raise stopped(path, "read", error) from error


def _try_catalog_repair(
    directory: DataDirectory, damage: str, bodies_from: Sequence[str], problems: list[str]
) -> Salvage | None:
    """Do a trial repair of the catalog and discard its output. Raises: StartRefused."""
    path = Path(directory.part("catalog"))
    try:
        generation = read_pointer(path)
    except Corruption, FileNotFoundError:
        return None
    if not lookup.exists(generation_directory(path, generation) / DATA_FILE):
        return None  # The pointer may be corrupt, and the next generation may be the one in use.
    try:
        repaired = _run_catalog_repair(path, bodies_from)
    except StartRefused as error:
        if error.exit_code != EXIT_DAMAGE:
            raise
        if bodies_from:
            why = (
                f"{error}; the cause may lie in a file of --bodies-from: copy it again, or repeat "
                "this without it"
            )
            raise StartRefused(why, exit_code=EXIT_DAMAGE) from error
        problems.append(error.cause)
        return None
    finally:
        remove_generations(path, lambda other: other == generation + 1)
    return Salvage(
        damage=damage,
        use=SalvageMode.REPAIRED,
        applied=(repaired.last_index, repaired.last_term),
        is_whole=True,
        bodies_lost=repaired.bodies_lost,
        adds_up=repaired.adds_up,
        bodies_from=tuple(bodies_from),
    )


def _install_repaired_catalog(
    disk: Disk, directory: DataDirectory, salvage: Salvage, wall_ms: int
) -> None:
    """Repair the catalog, and quarantine the damaged file.

    The file is quarantined through a hard link, so that the directory always has a catalog.
    """
    path = Path(directory.part("catalog"))
    generation = read_pointer(path)
    _run_catalog_repair(path, salvage.bodies_from)
    try:
        with suppress(FileExistsError):
            os.link(
                generation_directory(path, generation) / DATA_FILE, path.with_name(_DAMAGED_NAME)
            )
        name = quarantine.quarantine_name(wall_ms, directory.identity.incarnation)
        quarantine.move_to_quarantine(
            disk, directory.path, name=name, part=_DAMAGED_NAME, why=salvage.damage
        )
        path.with_name(_DAMAGED_NAME).unlink(missing_ok=True)
        write_pointer(path, generation + 1)
    except OSError as error:
        raise StartRefused(f"{path} cannot be repaired: {error}", exit_code=EXIT_DISK) from error


def _run_catalog_repair(path: Path, bodies_from: Sequence[str]) -> CatalogRepairResult:
    """Run ``sos.catalog.integrity.repair``. Raises: StartRefused."""
    command = child_command("sos.catalog.integrity.repair", str(path), *bodies_from)
    child = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)  # noqa: S603
    code = child.returncode
    if code != 0:
        why = child.stdout.strip() or f"reading it ended with {code}"
        exit_code = EXIT_DAMAGE if code == EXIT_DAMAGE or is_crash(code) else EXIT_DISK
        raise StartRefused(f"it cannot be repaired: {why}", exit_code=exit_code)
    return CatalogRepairResult(*json.loads(child.stdout))


def _applied(directory: DataDirectory, problems: list[str]) -> tuple[int, int] | None:
    """Return the catalog's applied index and term, or None if the catalog is damaged."""
    if not has_catalog(directory):
        problems.append(f"{directory.part('catalog')} is empty")
        return None
    try:
        probe_catalog(directory)
    except StartRefused as error:
        if error.exit_code != EXIT_DAMAGE:
            raise
        problems.append(error.cause)
        return None
    store = CatalogStore.open(Path(directory.part("catalog")))
    try:
        return store.applied()
    finally:
        store.close()


def journal_of(disk: Disk, directory: DataDirectory, *, may_lack_vote: bool = False) -> FileJournal:
    """Open the journal of a stopped node. Raises the same errors as ``open_journal``."""
    incarnation = directory.identity.incarnation
    return open_journal(
        disk, directory.part("journal"), incarnation=incarnation, may_lack_vote=may_lack_vote
    )


def _lacks_only_vote(disk: Disk, directory: DataDirectory, applied: tuple[int, int]) -> bool:
    """Return whether the journal matches the catalog once the vote is ignored.

    A vote is a promise to other members, and an epoch with one survivor has none.
    """
    journal = _journal(disk, directory, [], may_lack_vote=True)
    if journal is None:
        return False
    with closing(journal):
        return holds(journal, *applied)


def _journal(
    disk: Disk, directory: DataDirectory, problems: list[str], *, may_lack_vote: bool = False
) -> FileJournal | None:
    """Return the journal, or None if it is damaged."""
    try:
        return journal_of(disk, directory, may_lack_vote=may_lack_vote)
    except StartRefused as error:
        if error.exit_code != EXIT_DAMAGE:
            raise
        problems.append(error.cause)
        return None


def _is_up_to_date(journal: FileJournal, index: int, term: int) -> bool:
    """Return whether the journal is at least as up to date as the entry at ``index``.

    A longer log from an earlier term ends in uncommitted entries (Raft dissertation 3.6.1).
    """
    return (journal.term_at(journal.last_index), journal.last_index) >= (term, index)

"""What `sos recover` can still use of a damaged directory.

The log is all that there is: where the journal is sound and begins with the first entry, the catalog is made again from
it, and nothing is lost. A sound catalog alone is enough, too, but for what was acknowledged after the last entry in it. The
rest of a log without what came before is of no use, unless only small bodies are damaged in the catalog and this node
goes on alone: then those are taken from catalogs of other members, or given up (docs/decisions/0095).
"""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import replace
from enum import Enum
from pathlib import Path
from shlex import quote
from typing import Final

from sos.base.clock import Clock
from sos.base.errors import EXIT_DAMAGE, EXIT_DISK, Corruption, StartRefused, without_advice
from sos.base.values import value
from sos.catalog.integrity.check_markers import CRASH_CODES
from sos.catalog.schema.codec import decode_formation, encode_formation
from sos.catalog.schema.results import Mended
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.environment import (
    DATA_FILE,
    POINTER,
    generation_directory,
    read_pointer,
    remove_generations,
    write_pointer,
)
from sos.cluster.bootstrap.identity import (
    MARK_NAME,
    DataDirectory,
    Empty,
    Formed,
    Identity,
    any_mark,
)
from sos.cluster.recovery import quarantine
from sos.cluster.recovery.directory_checks import has_catalog, probe_catalog
from sos.host.disk import Disk
from sos.host.process.child import child_command
from sos.raft.engine import NO_OP
from sos.raft.log.journal import FileJournal, open_journal
from sos.raft.log.load import SEGMENT_SUFFIX
from sos.raft.snapshot import holds

_DAMAGED_NAME: Final = "catalog.mdb"
# The sequence of a holder report has 31 bits for a boot number, and later starts count on: the seconds of 2038 are too many.
_BOOT_MAX: Final = (1 << 31) - (1 << 24)


class Use(Enum):
    """What the node goes on with."""

    ALL = "journal and catalog pass their checks"
    LOG = "its catalog is made again from its journal, which is whole"
    VOTE = "its log and its catalog pass their checks; its vote is made again"
    CATALOG = "its journal is of no use, but its catalog passes its checks"
    MENDED = "its catalog is written anew from the records that are sound"


@value()
class Salvage:
    """``damage``: what was found. ``applied``: (index, term) of the last entry in the catalog that it goes on with.

    ``is_whole``: the catalog alone is damaged, or the vote. Whatever else was found, entries that this node acknowledged may be gone.
    ``bodies_lost``, ``adds_up``: of a mended catalog, as ``Mended``; ``bodies_from``: as it was asked for.
    """

    damage: str
    use: Use
    applied: tuple[int, int]
    is_whole: bool = False
    bodies_lost: int = 0
    adds_up: bool = True
    bodies_from: tuple[str, ...] = ()


def remake_identity(disk: Disk, path: str, clock: Clock) -> DataDirectory:
    """Who a directory is whose identity file is lost, by its marks and its catalog; nothing is written yet.

    Raises: StartRefused, if they do not tell.
    """
    identity = Identity(
        name="", incarnation=any_mark(disk, path), boot=0, epoch=0, formation=Empty()
    )
    directory = DataDirectory(disk, path, identity)
    if not has_catalog(directory):
        raise StartRefused(
            f"{path} has neither an identity nor a catalog: nothing tells whose it is"
        )
    probe_catalog(directory)
    store = CatalogStore.open(Path(directory.part("catalog")))
    try:
        with store.view() as view:
            record, listed = view.formation(), view.member_list()
    finally:
        store.close()
    own = [one for one in listed.members if one.node.partition("@")[2] == identity.incarnation]
    if not own:
        raise StartRefused(f"{path} is that of no member: it has nothing that counts")
    formation = Formed(cluster_id=record.cluster_id, record=encode_formation(record))
    boot = min(clock.wall_ms() // 1000, _BOOT_MAX)  # above any that the others saw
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
) -> Salvage:
    """What is left. ``is_noted``: the node found something that the checks of its parts may not show. ``is_alone``: no other
    survivor has a catalog, from which a mended one would differ. ``bodies_from``: catalog files of other members, for mending.

    Raises: StartRefused if that is nothing to go on with.
    """
    _check_marks(directory, is_alone=is_alone)
    wiped = directory.wiped_parts()
    troubles = [f"{directory.part(name)} is missing" for name in wiped]
    applied = None if "catalog" in wiped else _applied(directory, troubles)
    journal = None if "journal" in wiped else _journal(disk, directory, troubles)
    if journal is not None:
        try:
            is_attached = applied is not None and holds(journal, *applied)
            if applied is not None and is_attached and not is_noted:
                return Salvage(damage=damage, use=Use.ALL, applied=applied)
            is_complete = journal.first_index <= 1 <= journal.last_index
            if is_complete and (applied is None or _is_up_to_date(journal, *applied)):
                is_whole = applied is None
                return Salvage(damage=damage, use=Use.LOG, applied=(1, 0), is_whole=is_whole)
            if applied is not None and is_attached:
                return Salvage(damage=damage, use=Use.ALL, applied=applied)
            if applied is None and is_alone and "catalog" not in wiped:
                mended = _try_mending(directory, damage, bodies_from, troubles)
                if mended is not None and holds(journal, *mended.applied):
                    return mended
            troubles.append(f"the journal begins at entry {journal.first_index}")
        finally:
            journal.close()
    elif (
        applied is not None
        and is_alone
        and "journal" not in wiped
        and _lacks_only_vote(disk, directory, applied)
    ):
        return Salvage(damage=damage, use=Use.VOTE, applied=applied, is_whole=True)
    if applied is not None:
        return Salvage(damage=damage, use=Use.CATALOG, applied=applied)
    last = "restore the directory from a backup" if is_alone else "try it with this node alone"
    advice = _catalog_advice(directory) or (
        "nothing is left to go on with but copies of blobs, which `sos rejoin` keeps: leave this node out of --only; "
        f"if there is no other, {last}"
    )
    found = "; ".join(map(without_advice, troubles))
    raise StartRefused(f"{found}: {advice}", exit_code=EXIT_DAMAGE)


def _mark_advice(directory: DataDirectory, mark: str | Path) -> str:
    return f"If the directory it lies in was always this node's: `echo {directory.identity.incarnation} > {quote(str(mark))}`"


def _check_marks(directory: DataDirectory, *, is_alone: bool) -> None:
    """Only a person knows whose a part is that does not say so. Raises: StartRefused."""
    if marks := directory.rotten_marks():
        why = f"{marks[0]} is damaged. {_mark_advice(directory, marks[0])}; else remove that file"
        raise StartRefused(f"{why}; then repeat this", exit_code=EXIT_DAMAGE)
    if is_alone:
        _check_marks_are_there(directory)
    if "blobs" in directory.wiped_parts():
        raise StartRefused(
            f"{directory.part('blobs')} is missing or of another incarnation: this node is no survivor"
        )


def _check_marks_are_there(directory: DataDirectory) -> None:
    """Of the last member, to which nobody gives another part. Raises: StartRefused."""
    journal, blobs = Path(directory.part("journal")), Path(directory.part("blobs"))
    if not blobs.exists():
        raise StartRefused(
            f"{blobs} is missing: put it back. To go on without it, and with an error for each object above 16 KiB: "
            f"`mkdir {quote(str(blobs))}` as the node's user; then repeat this"
        )
    has_log = any(journal.glob(f"*{SEGMENT_SUFFIX}"))
    for part in (blobs, journal) if has_log else (blobs,):
        if not (mark := part / MARK_NAME).exists():
            why = f"{mark} is gone. {_mark_advice(directory, mark)}; else move that directory away"
            raise StartRefused(f"{why}; then repeat this", exit_code=EXIT_DAMAGE)


def _catalog_advice(directory: DataDirectory) -> str | None:
    """How a person writes again one of the two small files beside a catalog; None if they are there, or no catalog is."""
    path = Path(directory.part("catalog"))
    found = [file.parent.name for file in path.glob(f"*/{DATA_FILE}") if file.parent.name.isdigit()]
    if not found:
        return None
    if not (path / MARK_NAME).exists():
        return f"{path / MARK_NAME} is gone. {_mark_advice(directory, path / MARK_NAME)}; then repeat this"
    with suppress(Corruption, FileNotFoundError):
        if str(read_pointer(path)) in found:
            return None
    # One of several may be half written, or of an earlier time.
    return (
        f"`echo {found[0]} > {quote(str(path / POINTER))}`; then repeat this"
        if len(found) == 1
        else None
    )


def repair(disk: Disk, directory: DataDirectory, salvage: Salvage, clock: Clock) -> None:
    """Make again what is of no use; what was there goes into quarantine. May be repeated after a crash.

    Raises: StartRefused, FatalStop.
    """
    wall_ms = clock.wall_ms()
    if salvage.use is Use.LOG:
        formation = directory.identity.formation
        assert isinstance(formation, Formed)
        directory.begin_part_anew("catalog", wall_ms=wall_ms, why=salvage.damage)
        CatalogStore.create(directory.part("catalog"), decode_formation(formation.record)).close()
    elif salvage.use is Use.CATALOG:
        directory.begin_part_anew("journal", wall_ms=wall_ms, why=salvage.damage)
        journal = journal_of(disk, directory)
        index, term = salvage.applied
        # They stand for what was there, so that copies of the catalog can be described; nobody is ever sent them.
        journal.reset_to([(NO_OP, index - 1, 0), (NO_OP, index, term)][-index:])
        journal.setCurrentTerm(term, None)
        journal.close()
    elif salvage.use is Use.VOTE:
        with closing(journal_of(disk, directory, may_lack_vote=True)) as journal:
            journal.setCurrentTerm(journal.getCurrentTerm() + 1, None)
    elif salvage.use is Use.MENDED:
        _use_mended(disk, directory, salvage, wall_ms)


def _try_mending(
    directory: DataDirectory, damage: str, bodies_from: Sequence[str], troubles: list[str]
) -> Salvage | None:
    """What mending would leave; nothing stays of it. Raises: StartRefused."""
    path = Path(directory.part("catalog"))
    try:
        generation = read_pointer(path)
    except (Corruption, FileNotFoundError):
        return None
    if not (generation_directory(path, generation) / DATA_FILE).exists():
        return None  # the pointer may have rotted, and the generation after it be the one in use
    try:
        mended = _mend(path, bodies_from)
    except StartRefused as error:
        if error.exit_code != EXIT_DAMAGE:
            raise
        if bodies_from:
            why = f"{error}; the cause may lie in a file of --bodies-from: copy it again, or repeat this without it"
            raise StartRefused(why, exit_code=EXIT_DAMAGE) from error
        troubles.append(str(error))
        return None
    finally:
        remove_generations(path, lambda other: other == generation + 1)
    return Salvage(
        damage=damage,
        use=Use.MENDED,
        applied=(mended.last_index, mended.last_term),
        is_whole=True,
        bodies_lost=mended.bodies_lost,
        adds_up=mended.adds_up,
        bodies_from=tuple(bodies_from),
    )


def _use_mended(disk: Disk, directory: DataDirectory, salvage: Salvage, wall_ms: int) -> None:
    """The damaged file goes into quarantine by a second name: at no moment is the directory without a catalog."""
    path = Path(directory.part("catalog"))
    generation = read_pointer(path)
    _mend(path, salvage.bodies_from)
    try:
        with suppress(FileExistsError):
            os.link(
                generation_directory(path, generation) / DATA_FILE, path.with_name(_DAMAGED_NAME)
            )
        name = quarantine.quarantine_name(wall_ms, directory.identity.incarnation)
        quarantine.put_aside(
            disk, directory.path, name=name, part=_DAMAGED_NAME, why=salvage.damage
        )
        path.with_name(_DAMAGED_NAME).unlink(missing_ok=True)
        write_pointer(path, generation + 1)
    except OSError as error:
        raise StartRefused(f"{path} cannot be mended: {error}", exit_code=EXIT_DISK) from error


def _mend(path: Path, bodies_from: Sequence[str]) -> Mended:
    """Run ``sos.catalog.integrity.repair``. Raises: StartRefused."""
    command = child_command("sos.catalog.integrity.repair", str(path), *bodies_from)
    child = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)  # noqa: S603 - our own module
    code = child.returncode
    if code != 0:
        why = child.stdout.strip() or f"reading it ended with {code}"
        exit_code = EXIT_DAMAGE if code == EXIT_DAMAGE or code in CRASH_CODES else EXIT_DISK
        raise StartRefused(f"it cannot be mended: {why}", exit_code=exit_code)
    return Mended(*json.loads(child.stdout))


def _applied(directory: DataDirectory, troubles: list[str]) -> tuple[int, int] | None:
    """Where a sound catalog stands."""
    if not has_catalog(directory):
        troubles.append(f"{directory.part('catalog')} is empty")
        return None
    try:
        probe_catalog(directory)
    except StartRefused as error:
        if error.exit_code != EXIT_DAMAGE:
            raise
        troubles.append(str(error))
        return None
    store = CatalogStore.open(Path(directory.part("catalog")))
    try:
        return store.applied()
    finally:
        store.close()


def journal_of(disk: Disk, directory: DataDirectory, *, may_lack_vote: bool = False) -> FileJournal:
    """Of a stopped node. Raises: as ``open_journal``."""
    incarnation = directory.identity.incarnation
    return open_journal(
        disk, directory.part("journal"), incarnation=incarnation, may_lack_vote=may_lack_vote
    )


def _lacks_only_vote(disk: Disk, directory: DataDirectory, applied: tuple[int, int]) -> bool:
    """A vote is a promise to others, of whom none is left in an epoch of one."""
    journal = _journal(disk, directory, [], may_lack_vote=True)
    if journal is None:
        return False
    with closing(journal):
        return holds(journal, *applied)


def _journal(
    disk: Disk, directory: DataDirectory, troubles: list[str], *, may_lack_vote: bool = False
) -> FileJournal | None:
    """The journal, if it is sound."""
    try:
        return journal_of(disk, directory, may_lack_vote=may_lack_vote)
    except StartRefused as error:
        if error.exit_code != EXIT_DAMAGE:
            raise
        troubles.append(str(error))
        return None


def _is_up_to_date(journal: FileJournal, index: int, term: int) -> bool:
    """Raft dissertation 3.6.1: a longer log of an earlier term ends in entries that were never committed."""
    return (journal.term_at(journal.last_index), journal.last_index) >= (term, index)

"""`sos recover`: a stopped survivor of a lost majority begins a new epoch with the others that survived.

Rules (protocols.md 3.7, which leaves them open):
1. An epoch holds its own list of survivors: its number is a count and a checksum over them, so nodes that were
   given different lists never talk to each other.
2. Until the log holds the survivors' list, an election needs all of them, not a majority: an acknowledged entry is
   on every majority of the old members, so on at least one survivor, but perhaps on one alone.
3. The leader of the new epoch appends the survivors' list before any other (``members.check_change``).
4. A learner, which was fed but never admitted, goes on only alone (docs/decisions/0108).
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence, Set
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from sos.base.clock import Clock
from sos.base.errors import EXIT_DAMAGE, Corruption, FatalStop, StartRefused, without_advice
from sos.catalog.schema.codec import decode_formation
from sos.catalog.schema.model import NodeId
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.environment import LmdbError
from sos.cluster.bootstrap.identity import (
    DataDirectory,
    Formed,
    left_behind_words,
    lock_stopped,
    read_identity,
)
from sos.cluster.member_list import to_raft_list
from sos.cluster.recovery import quarantine
from sos.cluster.recovery.directory_checks import (
    OpenDirectory,
    check_parts,
    has_catalog,
    probe_catalog,
)
from sos.cluster.recovery.excluded_blobs import count_left_out
from sos.cluster.recovery.only_member import OnlyMember
from sos.cluster.recovery.quarantine import Note
from sos.cluster.recovery.salvage import Salvage, Use, examine, journal_of, remake_identity, repair
from sos.cluster.schedulers.snapshot_install import is_as_installed
from sos.config.model import parse_address
from sos.host.disk import Disk, give_all_to_owner
from sos.raft.engine import COMMAND
from sos.raft.epochs import count_of, epoch_of, is_of, next_epoch
from sos.raft.log.journal import FileJournal
from sos.raft.members import NODE_ID, ListHistory, Member, MemberList
from sos.raft.messages import MEMBERS_BYTE, decode_members, encode_members
from sos.raft.snapshot import misfit_words, will_attach
from sos.raft.transport.boot_numbers import PeerBoots, forget_starts

_SCAN_ENTRIES: Final = 4096
_SCAN_BYTES: Final = 4 * 1024 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class Survey:
    """What one stopped directory knows. ``members``: the list in force.

    ``counted``: the lists by whose majorities entries were acknowledged, as far as that may be undone.
    """

    node: NodeId
    epoch: int
    members: MemberList
    counted: tuple[MemberList, ...]
    last_index: int
    applied_index: int
    salvage: Salvage | None = None  # of a damaged directory
    # What came after that entry only another survivor can still tell.
    lacks_after: int | None = None
    # Who talked to this node under names that no list here has: perhaps members of a newer one. A known name says nothing: a
    # damaged node waits under another incarnation at each start.
    newcomers: tuple[NodeId, ...] = ()
    knows_more: bool = False  # than a majority that went on without it
    is_learner: bool = False  # it has entries, and no list here ever named it


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """``is_done``: this directory has this epoch already. ``may_lose``: acknowledged writes may be gone.

    ``idle``: who must not run. Whoever runs outside the new epoch ends when it hears of it, and might heal this node.
    ``follows``: another survivor has begun it. ``blobs_left_out``: how many only the lost ones have; None: not counted.
    ``is_apart``: no member goes on, so nobody ends on hearing of it.
    """

    survivors: MemberList
    lost: tuple[NodeId, ...]
    idle: tuple[Member, ...]
    is_done: bool
    may_lose: bool
    follows: bool = False
    is_apart: bool = False
    blobs_left_out: int | None = 0

    @property
    def others(self) -> str:
        """The value of ``--only`` for the other survivors: with incarnations, so that all mean the same, and with addresses,
        for their lists may be older."""
        return ",".join(f"{member.node}={member.address}" for member in self.survivors.members)


def recover(
    disk: Disk,
    path: str,
    only: Collection[str],
    *,
    clock: Clock,
    is_sure: bool,
    begun: int = 0,
    never_admitted: Collection[str] = (),
    bodies_from: Sequence[str] = (),
) -> tuple[Survey, Plan]:
    """Plan what ``only`` (names, or name@incarnation=HOST:PORT) asks for, and do it if ``is_sure``.

    ``begun``: the count of the epoch that another survivor has begun; 0 if none did. ``never_admitted``: names of
    nodes that only waited. ``bodies_from``: as for ``examine``. Raises: StartRefused; then nothing was changed.
    """
    lock = lock_stopped(disk, path)
    try:
        directory, damage = _own_directory(disk, path, clock)
        is_alone = len(set(only)) == 1
        survey = _look(disk, path, directory, damage, is_alone=is_alone, bodies_from=bodies_from)
        heard = directory.identity.left_behind
        made = plan(survey, only, begun=max(begun, count_of(heard)))
        epoch = made.survivors.epoch
        newcomers = [one for one in survey.newcomers if one.partition("@")[0] not in never_admitted]
        if newcomers and not (made.follows or made.is_done):
            names = ",".join(sorted({one.partition("@")[0] for one in newcomers}))
            raise StartRefused(
                f"{', '.join(newcomers)} talked to this node, and is no member that it knows: if it was admitted since, its "
                f"directory knows more: begin there. If it only waited: `--never-admitted {names}`"
            )
        if count_of(epoch) == count_of(heard) and epoch != heard:  # it began without this node
            raise StartRefused(left_behind_words(path))
        if made.lost and not is_sure:
            count = None
            use = Use.ALL if survey.salvage is None else survey.salvage.use
            if use not in (Use.LOG, Use.MENDED):
                # The probe does not read every row of a large catalog; a rotten one must not bar the last way out.
                with suppress(Corruption, LmdbError):
                    count = _blobs_left_out(disk, directory, use, made.survivors.nodes)
            made = replace(made, blobs_left_out=count)
        if is_sure and not made.is_done:
            _carry_out(disk, path, directory, survey, made, clock)
        elif is_sure:
            quarantine.remove_note(disk, path)  # the last step of a command that was cut short
        return survey, made
    finally:
        lock.close()


def _carry_out(
    disk: Disk, path: str, directory: DataDirectory, survey: Survey, made: Plan, clock: Clock
) -> None:
    """Until the end of it no start uses a directory that is repaired: the note of its damage says so."""
    salvage, survivors = survey.salvage, made.survivors
    # One that is there already must end with this epoch, too: else a repeated command would begin the next.
    is_noted = quarantine.read_note(disk, path) is not None
    if salvage is not None and (is_noted or salvage.use is not Use.ALL):
        note = Note(
            incarnation=directory.identity.incarnation,
            why=salvage.damage,
            until_epoch=survivors.epoch,
        )
        quarantine.leave_note(disk, path, note)
        if salvage.use is not Use.ALL:
            repair(disk, directory, salvage, clock)
    # LMDB's files; also those of a command that was cut short, after which nothing is left to repair.
    give_all_to_owner(directory.part("catalog"))
    if made.is_apart:
        quarantine.mark_only_copies(disk, path)
    forget_starts(disk, path)  # the first election needs all of them, so the longest log wins
    # From here on, not from the next start: until then `sos rejoin` could still empty the only survivor.
    OnlyMember(disk, path).mark(is_only=survivors.nodes == {survey.node})
    directory.write_recovered(
        epoch=survivors.epoch, members=encode_members(survivors), repaired=survey.lacks_after or 0
    )
    quarantine.remove_note(disk, path)


def plan(survey: Survey, only: Collection[str], *, begun: int = 0) -> Plan:
    """Who goes on, and what may be lost; ``begun`` as above. Pure. Raises: StartRefused."""
    members = survey.members
    if survey.is_learner and not begun:
        named = [_learner_alone(survey.node, only)]
    elif survey.node not in members.nodes and not begun:
        named = []  # no other --only would do
    else:
        named = [_chosen(text, members, may_be_new=begun > 0) for text in only]
    chosen = {one.node: one for one in named}
    kept = set(chosen)
    if survey.node not in kept:
        raise StartRefused(
            f"--only does not name {survey.node}, whose directory this is: only survivors recover"
            if survey.node in members.nodes
            else f"this directory is that of {survey.node}, which is no member: it has nothing that counts"
        )
    lost = tuple(NodeId(m.node) for m in members.members if m.node not in kept)
    follows = begun > count_of(survey.epoch)
    is_sound = survey.salvage is None
    is_done = is_sound and not follows and is_of(survey.epoch, kept) and (begun > 0 or not lost)
    if is_sound and not (lost or follows or is_done):
        if len(kept) == 1:
            raise StartRefused(
                "this directory is sound, and that of the only member: start the node"
            )
        raise StartRefused(
            "--only names every member, and this directory is sound. If others are damaged, begin on one of those, and run "
            "here what it prints there; if none is, start the nodes, and they go on"
        )
    survivors = MemberList(members=tuple(sorted(chosen.values(), key=lambda member: member.node)))
    if is_done:
        epoch, lost = survey.epoch, ()
    else:
        epoch = epoch_of(begun, kept) if follows else next_epoch(survey.epoch, kept)
    others = (member for member in members.members if member.node != survey.node)
    return Plan(
        survivors=replace(survivors, epoch=epoch),
        lost=lost,
        idle=tuple(member for member in others if member.node in lost or not follows),
        follows=follows,
        is_apart=kept.isdisjoint(members.nodes),
        is_done=is_done,
        may_lose=any(
            len(kept & one.nodes) < len(one.members) - one.majority + 1 for one in survey.counted
        ),
    )


def _chosen(text: str, members: MemberList, *, may_be_new: bool) -> Member:
    """Who is meant. ``may_be_new``: also somebody whom only another survivor knows. Raises: StartRefused."""
    node, _, address = text.partition("=")
    name, _, incarnation = node.partition("@")
    listed = next((m for m in members.members if m.name == name), None)
    if listed is not None and incarnation in ("", listed.node.partition("@")[2]):
        return replace(listed, leaving=False)
    if may_be_new and address and NODE_ID.fullmatch(node):
        return Member(node=node, address=address)  # the log of one who knows more tells the rest
    names = ", ".join(member.node for member in members.members)
    raise StartRefused(f"--only: {text!r} is not a member: {names}")


def _learner_alone(node: NodeId, only: Collection[str]) -> Member:
    """Its directory does not tell its address. Raises: StartRefused."""
    name = node.partition("@")[0]
    who, _, address = next(iter(only), "").partition("=")
    if len(set(only)) == 1 and who in (name, node):
        with suppress(ValueError):
            return Member(node=node, address=str(parse_address(address)))
    raise StartRefused(
        f"{node} was not admitted yet: if the directory of any member is left, recover there without {name}, which joins "
        f"afterwards. Only if none is: `--only {name}=HOST:PORT`, with its node port"
    )


def _own_directory(
    disk: Disk, path: str, clock: Clock, *, may_be_copy: bool = False
) -> tuple[DataDirectory, str | None]:
    """The directory, and what is wrong with its identity. Raises: StartRefused."""
    try:
        found = read_identity(disk, path)
    except StartRefused as error:
        if error.exit_code != EXIT_DAMAGE:
            raise
        return remake_identity(disk, path, clock), without_advice(str(error))
    if found is None or not isinstance(found.identity.formation, Formed):
        raise StartRefused(f"{path} belongs to no cluster: nothing can be recovered from it")
    if found.is_copy and not may_be_copy:
        raise StartRefused(f"{path} is a copy: see `sos rejoin {path} --moved`")
    return DataDirectory(disk, path, found.identity), None


def _look(
    disk: Disk,
    path: str,
    directory: DataDirectory,
    damage: str | None,
    *,
    is_alone: bool = False,
    bodies_from: Sequence[str] = (),
) -> Survey:
    """What the directory knows; of a damaged one, what is left of it. The keywords: as for ``examine``. Raises: StartRefused."""
    left = partial(examine, disk, directory, is_alone=is_alone, bodies_from=bodies_from)
    note = quarantine.read_note(disk, path)
    if note is not None and note.is_about(directory.identity):
        return _survey(disk, directory, left(note.why, is_noted=True))
    if damage is not None:
        return _survey(disk, directory, left(damage))
    try:
        check_parts(directory)
        _check_fit(disk, directory)
        return _survey(disk, directory, None)
    except StartRefused as error:
        if error.exit_code != EXIT_DAMAGE:
            raise
        damage = without_advice(str(error))
    return _survey(disk, directory, left(damage))


def _check_fit(disk: Disk, directory: DataDirectory) -> None:
    """Two sound parts may be of different times. Raises: StartRefused."""
    with closing(_open_catalog(directory)) as store:
        applied = store.applied()
        is_copy = is_as_installed(store.boundary, applied)
    with closing(journal_of(disk, directory)) as journal:
        if not will_attach(journal, applied, is_as_installed=is_copy):
            raise StartRefused(misfit_words(journal, applied), exit_code=EXIT_DAMAGE)


def recall(opened: OpenDirectory, disk: Disk, path: str, clock: Clock) -> OpenDirectory:
    """Find out what is left of a damaged directory: whose it is, of which cluster and epoch, and who the members are.

    Raises: StartRefused where it is another node's.
    """
    directory = opened.directory
    if directory.old is None:
        try:
            old = remake_identity(disk, path, clock).identity
        except (StartRefused, FatalStop):
            return opened
        if old.name != directory.identity.name:
            raise StartRefused(
                f"{path} belongs to node {old.name!r}, not to {directory.identity.name!r}"
            )
        directory.take_after(old)
    return replace(opened, listed=listed_members(disk, path, clock))


def listed_members(disk: Disk, path: str, clock: Clock) -> frozenset[NodeId] | None:
    """Who are members, by whatever is left of a stopped node's directory; None if that does not tell."""
    listed = member_list(disk, path, clock)
    return None if listed is None else frozenset(map(NodeId, listed.nodes))


def member_list(disk: Disk, path: str, clock: Clock) -> MemberList | None:
    """The same with their addresses."""
    try:
        directory, damage = _own_directory(disk, path, clock, may_be_copy=True)
        return _look(disk, path, directory, damage).members
    except (StartRefused, FatalStop):  # a sector that cannot be read tells nothing either
        return None


def _survey(disk: Disk, directory: DataDirectory, salvage: Salvage | None) -> Survey:
    """``salvage``: the directory is damaged, and only that of it counts."""
    identity = directory.identity
    use = Use.ALL if salvage is None else salvage.use
    if use is Use.LOG:
        assert isinstance(identity.formation, Formed)
        applied, listed = 1, to_raft_list(decode_formation(identity.formation.record).members)
        removed = frozenset[str]()
    else:
        applied, listed, removed = _catalog_state(directory, is_read=use is Use.MENDED)
    lists = ListHistory(
        base_index=applied,
        base=listed,
        recovered=decode_members(identity.recovered) if identity.recovered else None,
    )
    last_index = applied
    known = removed | listed.nodes
    if use is not Use.CATALOG:
        with closing(journal_of(disk, directory, may_lack_vote=use is Use.VOTE)) as journal:
            _scan(journal, lists, applied + 1)
            last_index = max(journal.last_index, applied)  # it follows an installed copy
            known |= {node for one in lists.recorded for node in one.nodes}
            lists.applied(min(journal.getRaftCommitIndex(), last_index))
    lacks_after = None
    if salvage is not None and not salvage.is_whole:
        lacks_after = last_index
    elif identity.repaired and lists.unrecorded is not None:  # no survivor could tell it more yet
        lacks_after = identity.repaired
    seen = frozenset(map(NodeId, PeerBoots.load(disk, directory.path).highest))
    names = {member.name for one in lists.recorded for member in one.members}
    return Survey(
        node=identity.node,
        epoch=identity.epoch,
        members=lists.in_force,
        counted=lists.recorded,
        last_index=last_index,
        applied_index=applied,
        salvage=salvage,
        lacks_after=lacks_after,
        newcomers=tuple(
            sorted(node for node in seen - known if node.partition("@")[0] not in names)
        ),
        knows_more=identity.knows_more,
        is_learner=last_index > 1 and identity.node not in known | lists.in_force.nodes,
    )


def _catalog_state(
    directory: DataDirectory, *, is_read: bool
) -> tuple[int, MemberList, frozenset[str]]:
    """The last entry that it has applied, the members, and who was one. Raises: StartRefused.

    ``is_read``: a child has read it, and found these rows sound though the probe fails.
    """
    opened = CatalogStore.open(directory.part("catalog")) if is_read else _open_catalog(directory)
    with closing(opened) as store:
        listed = store.members()
        with store.view() as view:
            removed = frozenset(removal.node for removal in view.removals())
        return store.applied()[0], to_raft_list(listed.members, epoch=listed.epoch), removed


def _blobs_left_out(disk: Disk, directory: DataDirectory, use: Use, kept: Set[str]) -> int:
    """By the catalog, and by the entries that it has not applied: the next start does."""
    with closing(_open_catalog(directory)) as store, store.view() as view:
        if use is Use.CATALOG:
            return count_left_out(view, (), kept)
        with closing(journal_of(disk, directory, may_lack_vote=use is Use.VOTE)) as journal:
            unapplied = (payload for _, payload in _payloads(journal, view.applied_index + 1))
            return count_left_out(view, unapplied, kept)


def _open_catalog(directory: DataDirectory) -> CatalogStore:
    """Raises: StartRefused."""
    if not has_catalog(directory):
        raise StartRefused(
            f"{directory.part('catalog')} is empty: this node has nothing to go on with",
            exit_code=EXIT_DAMAGE,
        )
    probe_catalog(directory)
    return CatalogStore.open(Path(directory.part("catalog")))


def _scan(journal: FileJournal, lists: ListHistory, first: int) -> None:
    """Find the lists in the entries that the catalog has not applied."""
    for index, payload in _payloads(journal, first):
        if payload[:1] == MEMBERS_BYTE:
            lists.append(index, decode_members(payload))


def _payloads(journal: FileJournal, first: int) -> Iterator[tuple[int, bytes]]:
    """Of the entries from ``first`` on that have one, with their indexes."""
    first = max(first, journal.first_index)
    while first <= journal.last_index:
        entries = journal.read_entries(first, _SCAN_ENTRIES, _SCAN_BYTES)
        yield from ((index, command[1:]) for command, index, _ in entries if command[:1] == COMMAND)
        first = entries[-1][1] + 1

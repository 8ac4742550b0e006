"""Implements `sos recover`, which starts a new epoch from the survivors of a lost majority.

The command runs on a stopped node, and follows these rules (see docs/internals/raft.md):

- An epoch number consists of a counter and a checksum of the survivors, so nodes that were given
  different lists never connect.
- Until the log holds the survivors' list, an election needs the votes of all survivors. An
  acknowledged entry is on a majority of the old members, but perhaps on only one survivor.
- A storage node votes until the new leader demotes it, because its log may be the longest.
- The leader of the new epoch appends the survivors' list before any other list.
- A learner that was never promoted can only recover alone.
"""

from collections.abc import Collection, Iterator, Sequence, Set
from contextlib import closing, suppress
from copy import replace
from functools import partial
from pathlib import Path
from shlex import quote
from typing import Final

from msgspec import Struct

from sos.base.errors import EXIT_DAMAGE, Corruption, FatalStop, StartRefused
from sos.base.names.node_id import NODE_ID, incarnation_of, name_of
from sos.base.names.roles import Role
from sos.base.timing.clock import Clock, IdSource
from sos.catalog.schema.codec import decode_formation
from sos.catalog.schema.model import Member, NodeId
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.environment import LmdbError
from sos.cluster.bootstrap import quarantine
from sos.cluster.bootstrap.identity import (
    DataDirectory,
    Formed,
    left_behind_message,
    lock_stopped,
    read_identity,
)
from sos.cluster.bootstrap.only_member import OnlyMember
from sos.cluster.bootstrap.quarantine import DamageNote
from sos.cluster.recovery.directory_checks import (
    OpenDirectory,
    check_parts,
    has_catalog,
    probe_catalog,
)
from sos.cluster.recovery.excluded_blobs import count_excluded_blobs
from sos.cluster.recovery.renumbering import renumber
from sos.cluster.recovery.salvage import (
    Salvage,
    SalvageMode,
    examine,
    journal_of,
    remake_identity,
    repair,
)
from sos.cluster.schedulers.snapshot_install import is_as_installed
from sos.host.storage.disk import give_all_to_owner
from sos.host.storage.disk_interface import Disk
from sos.net.address import parse_address
from sos.raft.engine import COMMAND
from sos.raft.epochs import count_of, epoch_of, is_of, next_epoch
from sos.raft.log.format import Entry
from sos.raft.log.journal import FileJournal
from sos.raft.member_list import ListHistory, MemberList
from sos.raft.messages import MEMBERS_BYTE, decode_members, encode_members
from sos.raft.snapshot import detached_message, will_attach
from sos.raft.transport.boot_numbers import PeerBoots, reset_boot_numbers

_SCAN_ENTRIES: Final = 4096
_SCAN_BYTES: Final = 4 * 1024 * 1024


class Survey(Struct, frozen=True, kw_only=True):
    """The state of one stopped data directory.

    ``members`` is the effective list. ``counted`` holds the lists whose majorities may have
    acknowledged entries that a recovery could lose.
    """

    node: NodeId
    epoch: int
    members: MemberList
    counted: tuple[MemberList, ...]
    last_index: int
    applied_index: int
    salvage: Salvage | None = None  # Set if the directory is damaged.
    # Set if this directory may have lost entries. Those after this index can only come from another
    # survivor.
    lacks_after: int | None = None
    # Peers that connected under a name that no local list has, and so may be members of a newer
    # list. An unknown incarnation of a known name means nothing, because a damaged node waits under
    # a new incarnation at each start.
    unlisted: tuple[NodeId, ...] = ()
    knows_more: bool = False  # The node holds writes that a majority has lost.
    is_learner: bool = False  # The node has entries, but no local list ever named it.


class RecoveryPlan(Struct, frozen=True, kw_only=True):
    """What a recovery will do.

    - ``is_done``: this directory is already in the new epoch.
    - ``may_lose``: acknowledged writes may be lost.
    - ``idle``: the members that must be stopped. A node outside the new epoch would be fenced, and
      might rebuild this node before that.
    - ``follows``: another survivor has already started the epoch.
    - ``blobs_left_out``: the number of blobs that only excluded members hold, or None if unknown.
    - ``is_apart``: no survivor is a member, so the new epoch fences no node.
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
        """The value of ``--only`` for the other survivors.

        It includes incarnations to be unambiguous, and addresses because their lists may be older.
        """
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
) -> tuple[Survey, RecoveryPlan]:
    """Plan a recovery with the survivors in ``only``, and execute it if ``is_sure``.

    - ``only``: names, or entries of the form name@incarnation=HOST:PORT.
    - ``begun``: the counter of the epoch that another survivor has started, or 0.
    - ``never_admitted``: the names of nodes that were only join candidates.
    - ``bodies_from``: see ``examine``.

    Raises: StartRefused, before anything is changed.
    """
    lock = lock_stopped(disk, path)
    try:
        directory, damage = _own_directory(disk, path, clock)
        is_alone = len(set(only)) == 1
        survey = _inspect(disk, path, directory, damage, is_alone=is_alone, bodies_from=bodies_from)
        left_behind_epoch = directory.identity.left_behind
        recovery = plan(survey, only, begun=max(begun, count_of(left_behind_epoch)))
        epoch = recovery.survivors.epoch
        unlisted = [node for node in survey.unlisted if name_of(node) not in never_admitted]
        if unlisted and not (recovery.follows or recovery.is_done):
            names = ",".join(sorted({name_of(node) for node in unlisted}))
            raise StartRefused(
                f"{', '.join(unlisted)} talked to this node, but is not a known member: if it "
                "was added since, its directory knows more: "
                f"begin there. If it only waited: `--never-admitted {names}`"
            )
        # This node has already seen that the same recovery ran with a different list of survivors.
        if count_of(epoch) == count_of(left_behind_epoch) and epoch != left_behind_epoch:
            raise StartRefused(left_behind_message(path))
        if recovery.lost and not is_sure:
            count = None
            mode = SalvageMode.ALL if survey.salvage is None else survey.salvage.use
            if mode not in (SalvageMode.LOG, SalvageMode.REPAIRED):
                # The probe does not read every row of a large catalog, and a corrupt row must not
                # block the last resort.
                with suppress(Corruption, LmdbError):
                    count = _blobs_left_out(
                        disk, directory, survey.salvage, recovery.survivors.nodes
                    )
            recovery = replace(recovery, blobs_left_out=count)
        if is_sure and not recovery.is_done:
            _execute(disk, path, directory, survey, recovery, clock)
        elif is_sure:
            quarantine.remove_note(disk, path)  # Finish the last step of an interrupted command.
        return survey, recovery
    finally:
        lock.close()


def _execute(
    disk: Disk,
    path: str,
    directory: DataDirectory,
    survey: Survey,
    recovery: RecoveryPlan,
    clock: Clock,
) -> None:
    """Execute the plan. The damage note keeps a node from starting on a half-repaired directory."""
    salvage = survey.salvage
    survivors = recovery.survivors
    # The note expires once the identity has the new epoch. An existing note is rewritten to expire
    # too. Otherwise a repeated command would still see damage, and start another epoch.
    has_note = quarantine.read_note(disk, path) is not None
    if salvage is not None and (has_note or salvage.use is not SalvageMode.ALL):
        note = DamageNote(
            incarnation=directory.identity.incarnation,
            why=salvage.damage,
            until_epoch=survivors.epoch,
        )
        quarantine.leave_note(disk, path, note)
        if salvage.use is not SalvageMode.ALL:
            repair(disk, directory, salvage, clock)
    # Give LMDB's files to the directory's owner, because this command may run as another user. This
    # also covers the files of an interrupted command that left nothing to repair.
    give_all_to_owner(directory.part("catalog"))
    if recovery.is_apart:
        quarantine.mark_only_copies(disk, path)
    # Forgetting the peers' boot numbers disables the detection of their rollbacks. That is safe
    # because the first election needs every survivor, so the longest log wins.
    reset_boot_numbers(disk, path)
    # Set the marker now. Until the next start, `sos rejoin` could otherwise empty the only
    # survivor.
    OnlyMember(disk, path).mark(is_only=survivors.nodes == {survey.node})
    directory.write_recovered(
        epoch=survivors.epoch, members=encode_members(survivors), repaired=survey.lacks_after or 0
    )
    quarantine.remove_note(disk, path)


def plan(survey: Survey, only: Collection[str], *, begun: int = 0) -> RecoveryPlan:
    """Determine the survivors and what may be lost. Pure.

    See ``recover`` for ``begun``. Raises: StartRefused.
    """
    members = survey.members
    if survey.is_learner and not begun:
        named = [_learner_alone(survey.node, only)]
    elif survey.node not in members.nodes and not begun:
        named = []  # No value of --only is valid for this directory.
    else:
        named = [_resolve_survivor(text, members, may_be_new=begun > 0) for text in only]
    chosen = {member.node: member for member in named}
    kept = set(chosen)
    if survey.node not in kept:
        raise StartRefused(
            f"--only does not name {survey.node}, whose directory this is: only survivors recover"
            if survey.node in members.nodes
            else f"this directory belongs to {survey.node}, which is not a member: "
            "it has nothing that counts"
        )
    lost = tuple(NodeId(member.node) for member in members.members if member.node not in kept)
    follows = begun > count_of(survey.epoch)
    is_intact = survey.salvage is None
    is_done = is_intact and not follows and is_of(survey.epoch, kept) and (begun > 0 or not lost)
    if is_intact and not (lost or follows or is_done):
        if len(kept) == 1:
            raise StartRefused(
                "this directory is sound, and that of the only member: start the node"
            )
        raise StartRefused(
            "--only names every member, and this directory is sound. If others are damaged, "
            "begin on one of those, and run "
            "here what it prints there; if none is, start the nodes, and they go on"
        )
    survivors = _all_voting(chosen.values())
    if is_done:
        epoch = survey.epoch
        lost = ()
    else:
        epoch = epoch_of(begun, kept) if follows else next_epoch(survey.epoch, kept)
    others = (member for member in members.members if member.node != survey.node)
    return RecoveryPlan(
        survivors=replace(survivors, epoch=epoch),
        lost=lost,
        idle=tuple(member for member in others if member.node in lost or not follows),
        follows=follows,
        is_apart=kept.isdisjoint(members.nodes),
        is_done=is_done,
        may_lose=any(_may_miss_a_majority(kept, counted) for counted in survey.counted),
    )


def _may_miss_a_majority(survivors: Set[str], members: MemberList) -> bool:
    """Return whether the voters of ``members`` that do not survive form a majority.

    Such a majority may have acknowledged an entry that no survivor has.
    """
    return len(members.voters - survivors) >= members.majority


def _all_voting(survivors: Collection[Member]) -> MemberList:
    """Return the list of ``survivors``, in which each storage node is a temporary voter.

    All nodes thus agree on the voters, even if their logs give different roles. If no voter has
    survived, the first storage node becomes a voter for good.
    """
    rows = [
        member if member.is_voter else replace(member, role=Role.TEMPORARY_VOTER)
        for member in sorted(survivors, key=lambda member: member.node)
    ]
    if all(member.role is not Role.VOTER for member in rows):
        rows[0] = replace(rows[0], role=Role.VOTER)
    return MemberList(members=tuple(rows))


def _resolve_survivor(text: str, members: MemberList, *, may_be_new: bool) -> Member:
    """Resolve one entry of ``--only`` to a member. Raises: StartRefused.

    ``may_be_new`` also accepts a member that only another survivor knows.
    """
    node, _, address = text.partition("=")
    name = name_of(node)
    incarnation = incarnation_of(node)
    listed = next((member for member in members.members if member.name == name), None)
    if listed is not None and incarnation in ("", incarnation_of(listed.node)):
        return replace(listed, leaving=False)
    if may_be_new and address and NODE_ID.fullmatch(node):
        # The other addresses arrive with the log of a survivor that knows this member.
        return Member(node=NodeId(node), address=address)
    names = ", ".join(member.node for member in members.members)
    raise StartRefused(f"--only: {text!r} is not a member: {names}")


def _learner_alone(node: NodeId, only: Collection[str]) -> Member:
    """Return a learner as the sole survivor. Raises: StartRefused.

    ``only`` must give its address, because its directory does not record one. If a member survives
    too, that member can start the epoch and admit the learner afterwards.
    """
    name = name_of(node)
    given_name, _, address = next(iter(only), "").partition("=")
    if len(set(only)) == 1 and given_name in (name, node):
        with suppress(ValueError):
            return Member(node=node, address=str(parse_address(address)))
    raise StartRefused(
        f"{node} was not admitted yet: if the directory of any member is left, recover there "
        f"without {name}, which joins "
        f"afterwards. Only if none is: `--only {name}=HOST:PORT`, with its node port"
    )


def _own_directory(
    disk: Disk, path: str, clock: Clock, *, may_be_copy: bool = False
) -> tuple[DataDirectory, str | None]:
    """Return the data directory, and the damage to its identity, if any. Raises: StartRefused."""
    try:
        found = read_identity(disk, path)
    except StartRefused as error:
        if error.exit_code != EXIT_DAMAGE:
            raise
        return remake_identity(disk, path, clock), error.cause
    if found is None or not isinstance(found.identity.formation, Formed):
        raise StartRefused(f"{path} belongs to no cluster: nothing can be recovered from it")
    if found.is_copy and not may_be_copy:
        raise StartRefused(f"{path} is a copy: see `sos rejoin {quote(path)} --moved`")
    return DataDirectory(disk, path, found.identity), None


def _inspect(
    disk: Disk,
    path: str,
    directory: DataDirectory,
    damage: str | None,
    *,
    is_alone: bool = False,
    bodies_from: Sequence[str] = (),
    needs_blobs: bool = True,
) -> Survey:
    """Survey the directory, or its usable parts if it is damaged.

    See ``examine`` for the keywords. Raises: StartRefused.
    """
    left = partial(
        examine,
        disk,
        directory,
        is_alone=is_alone,
        bodies_from=bodies_from,
        needs_blobs=needs_blobs,
    )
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
        damage = error.cause
    return _survey(disk, directory, left(damage))


def _check_fit(disk: Disk, directory: DataDirectory) -> None:
    """Check that the journal matches the catalog, even if each is intact. Raises: StartRefused."""
    with closing(open_probed_catalog(directory)) as store:
        applied = store.applied()
        is_copy = is_as_installed(store.boundary, applied)
    with closing(journal_of(disk, directory)) as journal:
        if not will_attach(journal, applied, is_as_installed=is_copy):
            raise StartRefused(detached_message(journal, applied), exit_code=EXIT_DAMAGE)


def recall(opened: OpenDirectory, disk: Disk, path: str, clock: Clock) -> OpenDirectory:
    """Recover the owner, cluster, epoch and member list of a damaged directory, where possible.

    Raises: StartRefused, if the directory belongs to another node.
    """
    directory = opened.directory
    if directory.old is None:
        try:
            old = remake_identity(disk, path, clock).identity
        except StartRefused, FatalStop:
            return opened
        if old.name != directory.identity.name:
            raise StartRefused(
                f"{path} belongs to node {old.name!r}, not to {directory.identity.name!r}"
            )
        directory.inherit_cluster(old)
    return replace(opened, listed=listed_members(disk, path, clock))


def listed_members(disk: Disk, path: str, clock: Clock) -> frozenset[NodeId] | None:
    """Return the members that a stopped node's directory records, or None if it is unreadable."""
    listed = member_list(disk, path, clock)
    return None if listed is None else frozenset(map(NodeId, listed.nodes))


def survey_directory(disk: Disk, path: str, clock: Clock, *, needs_blobs: bool = True) -> Survey:
    """Survey a locked directory, which may be a copy. Raises: StartRefused, FatalStop."""
    directory, damage = _own_directory(disk, path, clock, may_be_copy=True)
    return _inspect(disk, path, directory, damage, needs_blobs=needs_blobs)


def renumber_if_alone(disk: Disk, path: str, clock: Clock, ids: IdSource) -> None:
    """Call ``renumber`` if the locked directory is intact, and that of the only member."""
    try:
        directory, damage = _own_directory(disk, path, clock, may_be_copy=True)
        survey = _inspect(disk, path, directory, damage, needs_blobs=False)
    except StartRefused:
        return  # The next start reports this, and a recovery begins new numbers anyway.
    if survey.salvage is None and survey.members.nodes == {survey.node}:
        renumber(disk, directory, clock, ids)


def member_list(
    disk: Disk, path: str, clock: Clock, *, needs_blobs: bool = True
) -> MemberList | None:
    """Return the same members as ``listed_members``, with their addresses."""
    try:
        return survey_directory(disk, path, clock, needs_blobs=needs_blobs).members
    except StartRefused, FatalStop:  # FatalStop means an unreadable sector.
        return None


def _survey(disk: Disk, directory: DataDirectory, salvage: Salvage | None) -> Survey:
    """Survey the directory. If ``salvage`` is given, read only the parts that it calls usable."""
    identity = directory.identity
    mode = SalvageMode.ALL if salvage is None else salvage.use
    if mode is SalvageMode.LOG:
        assert isinstance(identity.formation, Formed)
        applied = 1
        listed = MemberList.of(decode_formation(identity.formation.record).members)
        removed = frozenset[str]()
    else:
        applied, listed, removed = _catalog_state(directory, is_read=mode is SalvageMode.REPAIRED)
    lists = ListHistory(
        base_index=applied,
        base=listed,
        recovered=decode_members(identity.recovered) if identity.recovered else None,
    )
    last_index = applied
    known = removed | listed.nodes
    if salvage is not None and salvage.tail:
        _scan(_commands(salvage.tail), lists)
        last_index += len(salvage.tail)
        known |= {node for recorded in lists.recorded for node in recorded.nodes}
    elif mode is not SalvageMode.CATALOG:
        with closing(
            journal_of(disk, directory, may_lack_vote=mode is SalvageMode.VOTE)
        ) as journal:
            _scan(_payloads(journal, applied + 1), lists)
            # The journal may lag behind an installed snapshot.
            last_index = max(journal.last_index, applied)
            known |= {node for recorded in lists.recorded for node in recorded.nodes}
            lists.applied(min(journal.getRaftCommitIndex(), last_index))
    lacks_after = None
    if salvage is not None and not salvage.is_whole:
        lacks_after = last_index
    # An earlier recovery repaired this directory, and no other survivor has supplied the later
    # entries yet.
    elif identity.repaired and lists.unrecorded is not None:
        lacks_after = identity.repaired
    seen_peers = frozenset(map(NodeId, PeerBoots.load(disk, directory.path).highest))
    names = {member.name for recorded in lists.recorded for member in recorded.members}
    return Survey(
        node=identity.node,
        epoch=identity.epoch,
        members=lists.effective,
        counted=lists.recorded,
        last_index=last_index,
        applied_index=applied,
        salvage=salvage,
        lacks_after=lacks_after,
        unlisted=tuple(sorted(node for node in seen_peers - known if name_of(node) not in names)),
        knows_more=identity.knows_more,
        is_learner=last_index > 1 and identity.node not in known | lists.effective.nodes,
    )


def _catalog_state(
    directory: DataDirectory, *, is_read: bool
) -> tuple[int, MemberList, frozenset[str]]:
    """Return the catalog's applied index, members and removed members. Raises: StartRefused.

    ``is_read`` skips the probe, because a child process has already found these rows intact.
    """
    opened = (
        CatalogStore.open(directory.part("catalog")) if is_read else open_probed_catalog(directory)
    )
    with closing(opened) as store:
        listed = store.members()
        with store.view() as view:
            removed = frozenset(removal.node for removal in view.removals())
        return store.applied()[0], MemberList.of(listed.members, epoch=listed.epoch), removed


def _blobs_left_out(
    disk: Disk, directory: DataDirectory, salvage: Salvage | None, kept: Set[str]
) -> int:
    """Count the excluded blobs in the catalog and in the entries that the next start will apply."""
    use = SalvageMode.ALL if salvage is None else salvage.use
    with closing(open_probed_catalog(directory)) as store, store.view() as view:
        if salvage is not None and use in (SalvageMode.CATALOG, SalvageMode.TAIL):
            unapplied = (payload for _, payload in _commands(salvage.tail))
            return count_excluded_blobs(view, unapplied, kept)
        with closing(journal_of(disk, directory, may_lack_vote=use is SalvageMode.VOTE)) as journal:
            unapplied = (payload for _, payload in _payloads(journal, view.applied_index + 1))
            return count_excluded_blobs(view, unapplied, kept)


def open_probed_catalog(directory: DataDirectory) -> CatalogStore:
    """Probe and open the catalog. Raises: StartRefused."""
    if not has_catalog(directory):
        raise StartRefused(
            f"{directory.part('catalog')} is empty: this node has nothing to recover",
            exit_code=EXIT_DAMAGE,
        )
    probe_catalog(directory)
    return CatalogStore.open(Path(directory.part("catalog")))


def _scan(payloads: Iterator[tuple[int, bytes]], lists: ListHistory) -> None:
    """Collect the member lists in the entries that the catalog has not applied."""
    for index, payload in payloads:
        if payload[:1] == MEMBERS_BYTE:
            lists.append(index, decode_members(payload))


def _payloads(journal: FileJournal, first: int) -> Iterator[tuple[int, bytes]]:
    """Yield the index and payload of each command entry, starting at ``first``."""
    first = max(first, journal.first_index)
    while first <= journal.last_index:
        entries = journal.read_entries(first, _SCAN_ENTRIES, _SCAN_BYTES)
        yield from _commands(entries)
        first = entries[-1][1] + 1


def _commands(entries: Sequence[Entry]) -> Iterator[tuple[int, bytes]]:
    return ((index, command[1:]) for command, index, _ in entries if command[:1] == COMMAND)

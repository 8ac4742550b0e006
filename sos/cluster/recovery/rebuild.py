"""Rebuilds a damaged node as an empty member, once the others run without it.

Damage is detected at start-up, at run time, or by a peer. In each case the process writes a durable
note and exits with ``EXIT_DAMAGE``, and the supervisor restarts it. That start trusts the note even
if its own checks pass, because two diverged catalogs are each consistent.

The node then stays out of Raft and leaves its directory untouched until a majority runs without it
(``rebuild_quorum``), because the directory may hold the last copy of some data. After that, it
makes a new incarnation durable, moves the old files into quarantine, and starts empty.

The only member of a cluster cannot be rebuilt. It exits with advice, and moves nothing. See
docs/internals/raft.md.
"""

from collections.abc import Callable, Set
from shlex import quote
from typing import Final

from sos.base import failpoints
from sos.base.errors import EXIT_DAMAGE, FatalStop, Shortage, StartRefused, is_shortage
from sos.base.names.node_id import incarnation_of, name_of
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock, IdSource
from sos.catalog.schema.codec import decode_formation
from sos.catalog.schema.model import NodeId
from sos.cluster.bootstrap import quarantine
from sos.cluster.bootstrap.identity import (
    DataDirectory,
    Empty,
    Formed,
    FoundIdentity,
    Identity,
    any_mark,
    check_name,
    knows_more_message,
    lock_stopped,
    read_identity,
)
from sos.cluster.bootstrap.only_member import OnlyMember
from sos.cluster.bootstrap.quarantine import DamageNote
from sos.config.model import Config
from sos.host.storage.disk_interface import Disk
from sos.raft.transport.boot_numbers import PeerBoots

_ONLY_COPY_NOTE: Final = (
    ", because the members may lack its writes; while it is there, files in blobs/ that nothing "
    "names are kept, too"
)
_REBUILD_INTERVAL_S: Final = 600
# The quarantine reasons of `sos rejoin`. The second is for a directory that holds writes that a
# majority has lost.
_REJOIN_REASONS: Final = (
    "`sos rejoin`",
    f"{quarantine.ONLY_COPY} of writes that a majority forgot",
)


def load_or_rebuild(
    config: Config, *, disk: Disk, ids: IdSource, clock: Clock
) -> DataDirectory | None:
    """Load the data directory, or return None if it has no identity yet.

    If the identity is damaged or a note reports damage, return a successor incarnation instead. The
    caller must ``replace_damaged`` before using it. Raises: StartRefused, FatalStop.
    """
    path = config.node.data
    name = config.node.name
    try:
        directory = DataDirectory.load(disk, path, name=name)
        why = None if directory is None else _noted_damage(disk, path, directory.identity)
    except StartRefused as error:
        if error.exit_code != EXIT_DAMAGE or not _may_have_peers(config, disk):
            raise
        directory = None
        why = error.cause
    if why is None:
        quarantine.remove_note(disk, path)
        return directory
    # The only member of a cluster gets no damage note, except from an interrupted recovery.
    if OnlyMember(disk, path).is_marked:
        raise StartRefused(
            f"{why}; and `sos recover` was cut short: "
            f"repeat `sos recover {quote(path)} --only {name}`"
        )
    own = any_mark(disk, path) if directory is None else directory.identity.incarnation
    _refuse_repeated_rebuild(disk, path, clock.wall_ms(), why, incarnation=own)
    successor = DataDirectory.successor(disk, path, name=name, ids=ids, why=why)
    if directory is None:
        return successor  # ``force_recover.recall`` may restore more of the identity.
    if isinstance(directory.identity.formation, Formed):
        successor.inherit_cluster(directory.identity)
    else:  # An unformed node holds nothing that others rely on, so it need not wait.
        replace_damaged(successor, disk=disk, path=path, clock=clock)
    return successor


def replace_damaged(successor: DataDirectory, *, disk: Disk, path: str, clock: Clock) -> None:
    """Quarantine the damaged files and start empty. Raises: StartRefused, FatalStop."""
    why = successor.damage
    successor.replace_damaged(wall_ms=clock.wall_ms())
    log.error("core.came_back_wiped", new_node=successor.identity.node, why=why)
    failpoints.hit("wipe.before_note_removed")
    quarantine.remove_note(disk, path)


def _refuse_repeated_rebuild(
    disk: Disk, path: str, wall_ms: int, why: str, *, incarnation: str
) -> None:
    """Refuse a rebuild soon after another, so that a bad disk cannot cause an endless loop.

    Two kinds of quarantine do not count as a rebuild: one that an operator requested, and one that
    `sos recover` made while keeping ``incarnation``.
    """
    for quarantined in _list_quarantine(disk, path):
        made_ms = quarantine.made_ms(quarantined)
        is_recent = made_ms is not None and abs(wall_ms - made_ms) < _REBUILD_INTERVAL_S * 1000
        is_requested = quarantined.why in _REJOIN_REASONS
        if is_recent and not is_requested and quarantine.made_by(quarantined) != incarnation:
            raise StartRefused(
                f"{why}; and it came back as an empty member just before, because "
                f"{quarantined.why}: "
                f"check its disk; a start {_REBUILD_INTERVAL_S // 60} minutes after that tries "
                f"again, and `sos rejoin {quote(path)}` does at once",
                exit_code=EXIT_DAMAGE,
            )


def _list_quarantine(disk: Disk, path: str) -> tuple[quarantine.QuarantineEntry, ...]:
    """List the quarantined directories. Raises: StartRefused, if the quarantine is unusable."""
    try:
        return quarantine.list_entries(disk, path)
    except FileNotFoundError as error:
        raise StartRefused(
            f"{path}/{quarantine.QUARANTINE_NAME} is a link that leads nowhere, but this node's "
            "data must be moved there: mount its disk, or remove the link"
        ) from error


def _may_have_peers(config: Config, disk: Disk) -> bool:
    """Return whether other members may exist, without reading the identity."""
    if OnlyMember(disk, config.node.data).is_marked:
        return False
    if len(config.node.seeds) > 1 or config.node.join:
        return True
    return bool(PeerBoots.load(disk, config.node.data).highest)


def _noted_damage(disk: Disk, path: str, identity: Identity) -> str | None:
    note = quarantine.read_note(disk, path)
    return note.why if note is not None and note.is_about(identity) else None


def note_damage(
    config: Config, *, disk: Disk, identity: Identity, listed: Set[NodeId] | None, why: str
) -> bool:
    """Write the note that makes the next start rebuild this node.

    Return False if there is no other member to rebuild from, or if the note cannot be written.
    ``listed`` holds the members according to the catalog or the log, and is None if neither is
    readable. ``why`` is the cause without advice, because later messages add their own.
    Raises: Shortage.
    """
    if OnlyMember(disk, config.node.data).is_marked:
        return False
    has_other_members = None if listed is None else bool(listed - {identity.node})
    if has_other_members is None:
        has_other_members = _has_peers(config.node.data, disk, identity)
    if not has_other_members:
        return False
    try:
        note = DamageNote(incarnation=identity.incarnation, why=why)
        quarantine.leave_note(disk, config.node.data, note)
    except (OSError, FatalStop) as error:
        log.error("core.note_failed", why=str(error))
        if is_shortage(error):
            raise Shortage(f"damage could not be noted: {error}") from error
        return False
    return True


def _has_peers(path: str, disk: Disk, identity: Identity | None) -> bool:
    """Return whether other nodes may hold this node's data, without reading the catalog."""
    if OnlyMember(disk, path).is_marked:
        return False
    formation = None if identity is None else identity.formation
    if isinstance(formation, Empty):
        return True
    if formation is not None and len(decode_formation(formation.record).members) > 1:
        return True
    return bool(PeerBoots.load(disk, path).highest)


# The functions below implement `sos rejoin`, which runs on a stopped node.
def rejoin_empty(
    disk: Disk,
    path: str,
    *,
    ids: IdSource,
    clock: Clock,
    listed: Set[NodeId] | None,
    is_served: Callable[[str], bool],
    voters: Set[NodeId] | None = None,
    name: str | None = None,
    is_forced: bool = False,
) -> str:
    """Quarantine the data in ``path`` and give the node a new, empty incarnation.

    Return one line that says what was done. Raises: StartRefused, FatalStop.

    - ``listed``: the members, if the directory still records them.
    - ``voters``: those of ``listed`` that vote. None means all of them.
    - ``is_served``: whether the other members serve requests now, without the named node.
    - ``name``: the node's name, which is required if the identity file is unreadable.
    - ``is_forced``: proceed even if the others may not be a majority.
    """
    lock = lock_stopped(disk, path)
    try:
        identity = _identity_or_none(disk, path, name)
        if identity is not None:
            name = identity.name
        assert name is not None
        check_name(name)
        if identity is None:
            _check_owner(name, any_mark(disk, path), listed or frozenset(), path)
        else:
            DataDirectory(disk, path, identity).finish_renewal()
            if _is_clean(disk, path, identity):
                return f"{identity.node} is empty already: start it"
        if not _has_peers(path, disk, identity):
            raise StartRefused(
                f"{path} is the only member of its cluster, so no other node could restore its "
                f"data; if no newer copy of it ever ran, use `sos rejoin {quote(path)} --moved`"
            )
        other = None
        if _may_be_relied_on(identity):
            if listed is None and not is_forced:
                raise StartRefused(
                    f"{path} no longer records who the members of its cluster are: if there are "
                    "two, the other one alone could not admit this node. Use `--force` if the "
                    "others serve without this node, because there are more of them or a `sos "
                    "recover` left it out"
                )
            other = _only_other(name, voters or listed or frozenset())
        if other is not None and not is_forced:
            raise StartRefused(
                f"{path} belongs to one of two members, and {other} alone is no majority, so it "
                f"could not be admitted again. If it is damaged, it may still have what {other} "
                f"lacks: stop both, `sos recover {quote(path)} --only {name},{other}`; "
                "only if it is a backup, or nothing in it can be used: "
                f"`sos recover DIR --only {other}` there. "
                f"Use `--force` if {other} serves without this node, because it was removed or "
                "left out by a recovery"
            )
        knows_more = identity is not None and identity.knows_more
        if knows_more and not is_forced:
            raise StartRefused(f"{knows_more_message(path)}. `--force` if nobody needs them")
        if not is_forced and _may_be_relied_on(identity) and not is_served(name):
            raise StartRefused(
                f"no other member of {name}'s cluster serves requests now: it could not be "
                "rebuilt, and its data may be all that is left. Start the others first; if too "
                "few of them are left: `sos recover` with this node among the survivors. Use "
                "`--force` if they serve, and only this machine cannot reach them. If the "
                f"directory was only moved: `sos rejoin {quote(path)} --moved`"
            )
        _list_quarantine(disk, path)  # Fail now, before a new incarnation exists.
        renewed = DataDirectory.renew(
            disk, path, name=name, ids=ids, wall_ms=clock.wall_ms(), why=_REJOIN_REASONS[knows_more]
        )
        quarantine.remove_note(disk, path)
        old_node = name if identity is None else identity.node
        next_step = "start it, and a majority of the others rebuilds it"
        if other is not None:
            next_step = (
                f"start it, and `sos member add` at {other} admits it, if {other} serves; if it "
                f"does not, `sos recover DIR --only {other}` there comes first"
            )
        return (
            f"{old_node} is now {renewed.identity.node}, empty: {next_step}; what it had is in "
            f"{path}/{quarantine.QUARANTINE_NAME}"
        )
    finally:
        lock.close()


def _check_owner(name: str, incarnation: str, listed: Set[NodeId], path: str) -> None:
    """Check ``name`` against the incarnation markers and the member list. Raises: StartRefused."""
    for node in listed:
        owner = name_of(node)
        node_incarnation = incarnation_of(node)
        if node_incarnation == incarnation and owner != name:
            raise StartRefused(f"{path} belongs to node {owner!r}, not to {name!r}")


def _is_clean(disk: Disk, path: str, identity: Identity) -> bool:
    """Return whether the directory is an intact incarnation that belongs to no cluster yet."""
    is_empty = isinstance(identity.formation, Empty)
    has_all_parts = not DataDirectory(disk, path, identity).wiped_parts()
    return is_empty and has_all_parts and _noted_damage(disk, path, identity) is None


def _may_be_relied_on(identity: Identity | None) -> bool:
    """Return whether other members may rely on the directory's log and vote.

    If the identity is unreadable, they are assumed to.
    """
    return identity is None or _may_be_needed(identity)


def _may_be_needed(identity: Identity) -> bool:
    """Return whether the directory belongs to a member that no forced recovery has left behind."""
    return isinstance(identity.formation, Formed) and not identity.left_behind


def _only_other(name: str, listed: Set[NodeId]) -> str | None:
    """Return the other member's name, if ``name`` is one of exactly two members."""
    names = {name_of(node) for node in listed}
    return (names - {name}).pop() if name in names and len(names) == 2 else None


def declare_moved(disk: Disk, path: str) -> str:
    """Accept ``path`` as the node's original directory, and return a line that says so.

    Raises: StartRefused, FatalStop.
    """
    lock = lock_stopped(disk, path)
    try:
        found = _identity_of(disk, path)
        identity = found.identity
        if not (found.is_copy or identity.left_behind or identity.knows_more):
            return f"{path} is no copy of another directory, nor left behind: nothing to do"
        DataDirectory(disk, path, found.identity).write_moved()
        return f"{path} counts as the directory of {found.identity.node} from now on"
    finally:
        lock.close()


def _identity_or_none(disk: Disk, path: str, name: str | None) -> Identity | None:
    """Read the identity, or return None if it is unreadable and ``name`` is given.

    Raises: StartRefused.
    """
    try:
        identity = _identity_of(disk, path).identity
    except StartRefused as error:
        if error.exit_code != EXIT_DAMAGE:
            raise
        if name is not None:
            return None
        raise StartRefused(
            f"{path} no longer records its node's name: "
            f"run `sos rejoin {quote(path)} --name NAME` with that name",
            exit_code=EXIT_DAMAGE,
        ) from error
    if name not in (None, identity.name):
        raise StartRefused(f"{path} belongs to node {identity.name!r}, not to {name!r}")
    return identity


def _identity_of(disk: Disk, path: str) -> FoundIdentity:
    found = read_identity(disk, path)
    if found is None:
        raise StartRefused(f"{path} is not a data directory: it has no identity")
    return found


def warnings(disk: Disk, path: str, *, is_member: bool) -> list[str]:
    """Return a status warning for each quarantined directory under ``path``.

    ``is_member`` says whether the node is a member again. Until then, the quarantine may hold all
    that is left of the cluster.
    """
    until = "nobody wants to look at it any more" if is_member else "this node is a member again"
    try:
        entries = quarantine.list_entries(disk, path)
    except OSError:
        return []  # Someone is deleting the quarantine right now.
    return [
        f"{quarantined.path} has what this node had before ({quarantined.why}): keep it"
        + (_ONLY_COPY_NOTE if quarantined.is_only_copy else f" until {until}")
        for quarantined in entries
    ]

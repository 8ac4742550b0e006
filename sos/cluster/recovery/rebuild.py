"""A damaged node comes back as a wiped member, once the others run without it (protocols.md 1.2).

Damage is found at start, while running, or by a peer; in each case the process leaves a durable note and ends
with ``EXIT_DAMAGE``, the supervisor starts it again, and that start acts on the note, also if it could find nothing
wrong: two catalogs that differ both pass their checks. It takes no part, and its directory stays as it is, until a
majority of the members runs without it (``healers``): what it holds may be the last copy. Then it makes a new incarnation
durable, puts the old parts into quarantine and begins empty. In a cluster of one there is nobody to be healed by:
it stops, says what to do, and nothing is moved.
"""

from __future__ import annotations

from collections.abc import Callable, Set
from typing import Final

from sos.base import failpoints
from sos.base.clock import Clock, IdSource
from sos.base.errors import (
    EXIT_DAMAGE,
    FatalStop,
    Shortage,
    StartRefused,
    is_shortage,
    without_advice,
)
from sos.base.telemetry import log
from sos.catalog.schema.codec import decode_formation
from sos.catalog.schema.model import NodeId
from sos.cluster.bootstrap.identity import (
    DataDirectory,
    Empty,
    Formed,
    FoundIdentity,
    Identity,
    any_mark,
    check_name,
    knows_more_words,
    lock_stopped,
    read_identity,
)
from sos.cluster.recovery import quarantine
from sos.cluster.recovery.only_member import OnlyMember
from sos.cluster.recovery.quarantine import Note
from sos.config.loader import Config
from sos.host.disk import Disk
from sos.raft.transport.boot_numbers import PeerBoots

_NOT_SWEPT: Final = "; while it is there, files in blobs/ that nothing names are kept, too"
_AGAIN_S: Final = 600
# Why `sos rejoin` puts a directory aside, by whether a majority forgot what is in it.
_ASKED_FOR: Final = ("`sos rejoin`", f"{quarantine.ONLY_COPY} of writes that a majority forgot")


def load_or_return(
    config: Config, *, disk: Disk, ids: IdSource, clock: Clock
) -> DataDirectory | None:
    """The directory's identity; its successor if a note or the identity itself says so; None if there is none yet.

    A successor must ``take_place`` before it is used. Raises: StartRefused, FatalStop.
    """
    path, name = config.node.data, config.node.name
    try:
        directory = DataDirectory.load(disk, path, name=name)
        why = None if directory is None else _why_noted(disk, path, directory.identity)
    except StartRefused as error:
        if error.exit_code != EXIT_DAMAGE or not _may_have_company(config, disk):
            raise
        directory, why = None, str(error)
    if why is None:
        quarantine.remove_note(disk, path)
        return directory
    why = without_advice(why)
    if OnlyMember(disk, path).is_marked:  # nothing else leaves a note beside that mark
        raise StartRefused(
            f"{why}; and `sos recover` was cut short: repeat `sos recover {path} --only {name}`"
        )
    own = any_mark(disk, path) if directory is None else directory.identity.incarnation
    _refuse_again(disk, path, clock.wall_ms(), why, incarnation=own)
    successor = DataDirectory.successor(disk, path, name=name, ids=ids, why=why)
    if directory is None:
        return successor  # `recovery.recall` may tell more
    if isinstance(directory.identity.formation, Formed):
        successor.take_after(directory.identity)
    else:  # it never held what others count on
        take_place(successor, disk=disk, path=path, clock=clock)
    return successor


def take_place(successor: DataDirectory, *, disk: Disk, path: str, clock: Clock) -> None:
    """Put aside what is damaged, and begin empty. Raises: StartRefused, FatalStop."""
    why = successor.damage
    successor.take_place(wall_ms=clock.wall_ms())
    log.error("core.came_back_wiped", new_node=successor.identity.node, why=why)
    failpoints.hit("wipe.before_note_removed")
    quarantine.remove_note(disk, path)


def _refuse_again(disk: Disk, path: str, wall_ms: int, why: str, *, incarnation: str) -> None:
    """A disk that damages one directory after another must not make the others heal it for ever; what a person asked for is
    no damage.

    What ``incarnation`` put aside while it goes on being that, `sos recover` made again: it never came back empty.
    """
    for aside in _list_aside(disk, path):
        made_ms = quarantine.made_ms(aside)
        is_recent = made_ms is not None and abs(wall_ms - made_ms) < _AGAIN_S * 1000
        is_asked_for = aside.why in _ASKED_FOR
        if is_recent and not is_asked_for and quarantine.made_by(aside) != incarnation:
            raise StartRefused(
                f"{why}; and it came back as an empty member just before, because {aside.why}: check its disk; a "
                f"start {_AGAIN_S // 60} minutes after that tries again, `sos rejoin {path}` does at once",
                exit_code=EXIT_DAMAGE,
            )


def _list_aside(disk: Disk, path: str) -> tuple[quarantine.PutAside, ...]:
    """What lies in quarantine. Raises: StartRefused if nothing could be put there."""
    try:
        return quarantine.list_aside(disk, path)
    except FileNotFoundError as error:
        raise StartRefused(
            f"{path}/{quarantine.QUARANTINE_NAME} is a link that leads nowhere, and what this node has is to be put "
            "there: mount its disk, or remove the link"
        ) from error


def _may_have_company(config: Config, disk: Disk) -> bool:
    """Whether there are others, where the identity cannot be read."""
    if OnlyMember(disk, config.node.data).is_marked:
        return False
    if len(config.node.seeds) > 1 or config.node.join:
        return True
    return bool(PeerBoots.load(disk, config.node.data).highest)


def _why_noted(disk: Disk, path: str, identity: Identity) -> str | None:
    note = quarantine.read_note(disk, path)
    return note.why if note is not None and note.is_about(identity) else None


def note_damage(
    config: Config, *, disk: Disk, identity: Identity, listed: Set[NodeId] | None, why: str
) -> bool:
    """Make the next start come back as a wiped member; False: nobody could heal it, or nothing can be written.

    ``listed``: the members as the catalog or the log knows them, None if neither can be asked. Raises: Shortage.
    """
    if OnlyMember(disk, config.node.data).is_marked:
        return False
    others = None if listed is None else bool(listed - {identity.node})
    if others is None:
        others = _has_company(config.node.data, disk, identity)
    if not others:
        return False
    try:
        note = Note(incarnation=identity.incarnation, why=without_advice(why))
        quarantine.leave_note(disk, config.node.data, note)
    except (OSError, FatalStop) as error:
        log.error("core.note_failed", why=str(error))
        if is_shortage(error):
            raise Shortage(f"damage could not be noted: {error}") from error
        return False
    return True


def _has_company(path: str, disk: Disk, identity: Identity | None) -> bool:
    """Whether others may hold what this node held, as far as that is known without its catalog."""
    if OnlyMember(disk, path).is_marked:
        return False
    formation = None if identity is None else identity.formation
    if isinstance(formation, Empty):
        return True
    if formation is not None and len(decode_formation(formation.record).members) > 1:
        return True
    return bool(PeerBoots.load(disk, path).highest)


# --- `sos rejoin`, on a stopped node ----------------------------------------------------------------
def rejoin_empty(
    disk: Disk,
    path: str,
    *,
    ids: IdSource,
    clock: Clock,
    listed: Set[NodeId] | None,
    is_served: Callable[[str], bool],
    name: str | None = None,
    is_forced: bool = False,
) -> str:
    """Make the node of ``path`` an empty member; what was done, in one line. Raises: StartRefused, FatalStop.

    ``listed``: the members, if anything in it tells. ``is_served``: whether the others serve requests now, without this name.
    ``name``: whose directory it is, needed where the identity file cannot tell any more. ``is_forced``: also where the
    others may be no majority.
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
        if not _has_company(path, disk, identity):
            raise StartRefused(
                f"{path} is the only member of its cluster: nobody could give it back what it would put aside; if "
                f"nothing newer ever ran, `sos rejoin {path} --moved`"
            )
        other = None
        if _holds_promises(identity):
            if listed is None and not is_forced:
                raise StartRefused(
                    f"nothing in {path} tells any more who the members of its cluster are: if there are two, the other one alone "
                    "could admit nobody. `--force` if the others serve without this node: there are more, or a `sos recover` left it out"
                )
            other = _only_other(name, listed or frozenset())
        if other is not None and not is_forced:
            raise StartRefused(
                f"{path} belongs to one of two members, and {other} alone is no majority, so nobody could admit it again. "
                f"If it is damaged, it may still have what {other} lacks: stop both, `sos recover {path} --only {name},{other}`; "
                f"only if it is a backup, or nothing in it can be used: `sos recover DIR --only {other}` there. `--force` if "
                f"{other} serves without this one: it was removed, or left out by a recover"
            )
        knows_more = identity is not None and identity.knows_more
        if knows_more and not is_forced:
            raise StartRefused(f"{knows_more_words(path)}. `--force` if nobody needs them")
        if not is_forced and _holds_promises(identity) and not is_served(name):
            raise StartRefused(
                f"no other member of {name}'s cluster serves requests now: nobody could heal it, and what it has may be all "
                "that is left. Start the others first; if too few of them are left: `sos recover` with this node among "
                "the survivors. `--force` if they serve, and only this machine cannot reach them. "
                f"If the directory was only moved: `sos rejoin {path} --moved`"
            )
        _list_aside(disk, path)  # before there is a new incarnation
        renewed = DataDirectory.renew(
            disk, path, name=name, ids=ids, wall_ms=clock.wall_ms(), why=_ASKED_FOR[knows_more]
        )
        quarantine.remove_note(disk, path)
        before = name if identity is None else identity.node
        after = "start it, and a majority of the others heals it"
        if other is not None:
            after = (
                f"start it, and `sos member add` at {other} lets it in, if {other} serves; if it does not, `sos recover DIR "
                f"--only {other}` there comes first"
            )
        return (
            f"{before} is now {renewed.identity.node}, empty: {after}; what it had is in "
            f"{path}/{quarantine.QUARANTINE_NAME}"
        )
    finally:
        lock.close()


def _check_owner(name: str, incarnation: str, listed: Set[NodeId], path: str) -> None:
    """Without its identity file, the marks of a directory and its member list still tell whose it is. Raises: StartRefused."""
    for node in listed:
        owner, _, its = node.partition("@")
        if its == incarnation and owner != name:
            raise StartRefused(f"{path} belongs to node {owner!r}, not to {name!r}")


def _is_clean(disk: Disk, path: str, identity: Identity) -> bool:
    """Whether it has promised nothing since it came back, and nothing is wrong with it."""
    is_empty = isinstance(identity.formation, Empty)
    is_whole = not DataDirectory(disk, path, identity).wiped_parts()
    return is_empty and is_whole and _why_noted(disk, path, identity) is None


def _holds_promises(identity: Identity | None) -> bool:
    """As far as that can be told."""
    return identity is None or _may_be_needed(identity)


def _may_be_needed(identity: Identity) -> bool:
    """Whether the others may count on what is there: they did not go on without it, and it is a member's."""
    return isinstance(identity.formation, Formed) and not identity.left_behind


def _only_other(name: str, listed: Set[NodeId]) -> str | None:
    """The name of the other one, if ``name`` is one of two members."""
    names = {node.partition("@")[0] for node in listed}
    return (names - {name}).pop() if name in names and len(names) == 2 else None


def declare_moved(disk: Disk, path: str) -> str:
    """Take ``path`` as the original; what was done, in one line. Raises: StartRefused, FatalStop."""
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
    """None where it is damaged or lost, and ``name`` is given in its place. Raises: StartRefused."""
    try:
        identity = _identity_of(disk, path).identity
    except StartRefused as error:
        if error.exit_code != EXIT_DAMAGE:
            raise
        if name is not None:
            return None
        raise StartRefused(
            f"{path} does not tell any more whose it is: `sos rejoin {path} --name NAME`, with the name of its node",
            exit_code=EXIT_DAMAGE,
        ) from error
    if name not in (None, identity.name):
        raise StartRefused(f"{path} belongs to node {identity.name!r}, not to {name!r}")
    return identity


def _identity_of(disk: Disk, path: str) -> FoundIdentity:
    found = read_identity(disk, path)
    if found is None:
        raise StartRefused(f"{path} is no data directory of a node: it has no identity")
    return found


def warnings(disk: Disk, path: str, *, is_member: bool) -> list[str]:
    """What status warns of as long as something lies in the quarantine of data directory ``path``.

    ``is_member``: again. Before that, what was put aside may be all that is left of the cluster.
    """
    until = "nobody wants to look at it any more" if is_member else "this node is a member again"
    try:
        asides = quarantine.list_aside(disk, path)
    except OSError:
        return []  # somebody deletes it at this moment
    return [
        f"{aside.path} {quarantine.KEPT_WORDS} ({aside.why}): keep it until {until}"
        + (_NOT_SWEPT if aside.is_only_copy else "")
        for aside in asides
    ]

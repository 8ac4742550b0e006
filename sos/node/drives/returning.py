"""Decides how a drive that holds data starts, given that another drive may have replaced it.

The newest catalog on any drive says who the members are. A member starts with its Raft state. A
replaced drive never does, because several replaced drives could form a majority of their outdated
member list. Such a drive is *renewed* instead: its log and catalog move to the quarantine, and it
joins as a new incarnation. It keeps its blobs, which repair verifies and reports.
"""

import shlex
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import closing, suppress
from copy import replace
from pathlib import Path

from msgspec import Struct

from sos.base.errors import SosError, StartRefused
from sos.base.names.node_id import name_of
from sos.base.timing.clock import SystemClock, SystemIds
from sos.catalog.redundancy import Redundancy
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.store.environment import Environment, LmdbError, begin, open_for_inspection
from sos.catalog.store.reading.views import View
from sos.cluster.bootstrap import quarantine
from sos.cluster.bootstrap.identity import DataDirectory, Formed, lock_stopped, read_identity
from sos.config.drive_paths import DRIVES_MAX, given_path
from sos.host.storage.disk import SystemDisk
from sos.node.drives.layout import Layout, UnusableDrive
from sos.status.drive_types import DriveState


class Roster(Struct, frozen=True, kw_only=True):
    """The present and former members according to one drive's catalog."""

    epoch: int = 0
    applied_index: int = 0
    members: frozenset[str] = frozenset()
    removed: frozenset[str] = frozenset()
    retired: frozenset[str] = frozenset()  # The nodes in ``removed`` that an operator removed.
    has_lost_blobs: bool = False


class StoredNode(Struct, frozen=True, kw_only=True):
    """The node on a drive. ``node`` is empty if the drive has no readable identity."""

    node: str = ""
    epoch: int | None = None  # None until the node belongs to a cluster.
    is_copy: bool = False  # The directory is a copy of the one that the node wrote.
    knows_more: bool = False  # The node has acknowledged writes that a majority has lost.
    roster: Roster = Roster()  # Empty if the catalog is unreadable.

    def is_left_out_of(self, roster: Roster) -> bool:
        """Whether the store was recovered without this node, which may have later writes."""
        is_accounted_for = self.node in roster.members | roster.retired
        return self.epoch not in (None, roster.epoch) and not is_accounted_for

    def may_have_more_than(self, roster: Roster) -> bool:
        """Whether this node's log may be the only record of some acknowledged writes."""
        # The node's own catalog lists it as a member, but ``roster`` has no trace of it.
        is_unknown_member = self.node in self.roster.members - roster.members - roster.removed
        return self.knows_more or is_unknown_member or self.is_left_out_of(roster)


def read_node(
    path: str, open_catalog: Callable[[Path], Environment] = open_for_inspection
) -> StoredNode:
    """Read the identity and the roster at ``path``, as far as they are intact.

    Call this in a child process, because LMDB can crash on corrupt data.
    """
    stored = StoredNode()
    with suppress(OSError, SosError, LmdbError):
        if found := read_identity(SystemDisk(), path):
            identity = found.identity
            stored = StoredNode(
                node=identity.node,
                epoch=identity.epoch if isinstance(identity.formation, Formed) else None,
                is_copy=found.is_copy,
                knows_more=identity.knows_more,
            )
            catalog = open_catalog(Path(path, "catalog"))
            with closing(catalog), View(begin(catalog), 0) as view:
                stored = replace(stored, roster=_roster_of(view, identity.epoch))
    return stored


def _roster_of(view: View, epoch: int) -> Roster:
    members = frozenset(member.node for member in view.members())
    removals = [removal for removal in view.removals() if removal.node not in members]
    redundancy = Redundancy(placement_policy(view), view.members())
    sets = view.holder_sets() if view.has_holder_index() else ()
    return Roster(
        epoch=epoch,
        applied_index=view.applied_index,
        members=members,
        removed=frozenset(removal.node for removal in removals),
        retired=frozenset(removal.node for removal in removals if removal.leaving),
        has_lost_blobs=any(
            redundancy.of(holder_set.scheme).is_lost(holder_set.holders) for holder_set in sets
        ),
    )


def newest_roster(nodes: Iterable[StoredNode]) -> Roster:
    rosters = (stored.roster for stored in nodes)
    return max(rosters, key=lambda roster: (roster.epoch, roster.applied_index), default=Roster())


class Placement(Struct, frozen=True, kw_only=True):
    """How a drive starts."""

    index: int
    is_renewed: bool = False  # The drive gets a new incarnation before it starts.
    displaces: str = ""  # The path of a non-member with the same name, which must stop first.


def place(
    layout: Layout,
    path: str,
    index: int,
    nodes: Mapping[str, StoredNode],
    *,
    taken: Collection[int],
    is_serving: bool,
) -> Placement:
    """Decide how the drive at ``path``, which last ran as drive ``index``, starts.

    ``taken`` has the indexes of the drives that run or are about to start. ``is_serving`` says
    whether a majority serves requests.

    A member keeps its index. A former member is renewed under the first vacant index of these: the
    index of the path at which it is mounted, its old index, and a new one. So a drive and its
    replacement can both run, and both supply their blobs.

    Raises: UnusableDrive.
    """
    stored = nodes.get(path, StoredNode())
    roster = newest_roster(nodes.values())
    if index in taken:
        other = layout.drives[index].path
        other_node = nodes.get(other, StoredNode()).node
        are_distinct_nodes = stored.node and other_node and stored.node != other_node
        if not are_distinct_nodes:
            raise UnusableDrive(
                f"is a copy or a second mount of {layout.given(other)}: check the mounts"
            )
        if stored.node in roster.members:
            return Placement(index=index, displaces=other)
    else:
        # A renewal writes the node's new name before the drive record gets the new index. After a
        # crash between the two writes, the drive must be renewed again so that they agree.
        has_other_name = name_of(stored.node) not in ("", layout.name_of(index))
        is_renamed = stored.epoch is None and has_other_name
        if stored.node not in roster.removed and not is_renamed:
            return Placement(index=index)
    _check_renewal(layout.given(path), stored, roster, is_serving=is_serving)
    for vacant in (layout.index_of(path), index, len(layout.drives)):
        if vacant is not None and vacant not in taken and vacant < DRIVES_MAX:
            return Placement(index=vacant, is_renewed=True)
    raise UnusableDrive(f"exceeds {DRIVES_MAX} drives: mount it at the path of a missing drive")


def _by_given_path(nodes: Mapping[str, StoredNode]) -> dict[str, StoredNode]:
    return {given_path(path, nodes): stored for path, stored in nodes.items()}


def check_not_copies(nodes: Mapping[str, StoredNode]) -> None:
    """Raise StartRefused if all drives are copies.

    Only an operator knows whether the copies are current, and whether the originals still run.
    """
    nodes = _by_given_path(nodes)
    paths = [path for path, stored in nodes.items() if stored.node]
    if paths and all(nodes[path].is_copy for path in paths):
        raise StartRefused(
            "these drives are copies. If they were copied while the store was stopped, and the "
            f"originals will not run again, run `sos rejoin --moved {shlex.join(paths)}`"
        )


def check_not_divided(nodes: Mapping[str, StoredNode]) -> None:
    """Raise StartRefused if a recovery left out drives that are a majority by themselves.

    Either side may have served since then, and only an operator knows which one is the store.
    """
    nodes = _by_given_path(nodes)
    epoch = newest_roster(nodes.values()).epoch
    readable = {path: stored for path, stored in nodes.items() if stored.roster.members}
    left_out = {path: stored for path, stored in readable.items() if stored.roster.epoch < epoch}
    members = newest_roster(left_out.values()).members
    present = members & {stored.node for stored in left_out.values()}
    if 2 * len(present) > len(members):
        recovered = ", ".join(path for path, stored in nodes.items() if stored.epoch == epoch)
        rejoin = " and ".join(f"`sos rejoin --force {shlex.quote(path)}`" for path in left_out)
        raise StartRefused(
            f"`sos recover` on {recovered} left out a majority of the drives, which may have later "
            f"writes. To continue with that majority, unmount {recovered}. To continue with the "
            f"recovered store, unmount the others, or give up their later writes with {rejoin}. "
            "If `sos recover` was interrupted, repeat it"
        )


def _check_renewal(path: str, stored: StoredNode, roster: Roster, *, is_serving: bool) -> None:
    """Raise UnusableDrive unless this former member may give up its log and catalog now.

    The renewal is automatic only while a majority serves without the drive, and only if the drive
    has no writes that the majority lacks. Otherwise its log may be needed for a recovery. A drive
    that an operator retired never returns by itself.
    """
    rejoin = f"`sos rejoin --force {shlex.quote(path)}`"
    if stored.node in roster.retired and not roster.has_lost_blobs:
        remedy = "leave it out at the next start"
        raise UnusableDrive("is no longer a member", DriveState.RETIRED, remedy)
    if not is_serving:
        why = "is not a member, and rejoins with its blobs once a majority serves"
        remedy = (
            "keep it mounted, and put back the other drives, including any that replaced it. If "
            "they are lost, stop SOS and run `sos recover` with all paths"
        )
    elif stored.node in roster.retired:
        why = "was retired, but may hold blobs that are missing"
        remedy = f"add it again with {rejoin}"
    elif stored.may_have_more_than(roster):
        why = "was left out of a recovery, or has writes that the others lack"
        remedy = f"to give up such writes and use its blobs, run {rejoin}"
    else:
        return
    raise UnusableDrive(why, DriveState.WAITING, remedy)


def renew(path: str, *, old: str, name: str) -> None:
    """Replace node ``old`` by a new incarnation called ``name``, which keeps only the blobs.

    Raises: StartRefused.
    """
    disk = SystemDisk()
    with closing(lock_stopped(disk, path)):
        found = read_identity(disk, path)
        if found is None or found.identity.node != old:
            raise StartRefused("the drive was exchanged while it was starting")
        DataDirectory(disk, path, found.identity).finish_renewal()
        wall_ms = SystemClock().wall_ms()
        why = quarantine.SUPERSEDED
        DataDirectory.renew(disk, path, name=name, ids=SystemIds(), wall_ms=wall_ms, why=why)

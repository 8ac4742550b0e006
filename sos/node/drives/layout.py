"""The list of a machine's drives, and the rules for which path may run as which drive."""

import shlex
from collections import Counter
from collections.abc import Mapping
from copy import replace
from pathlib import PurePosixPath
from typing import Final

from msgspec import Struct

from sos.base.errors import ConfigProblems
from sos.base.text.redaction import repr_without
from sos.cluster.bootstrap.formation_rules import Phase
from sos.config.drive_paths import DRIVES_MAX, STORE_NAME, given_path
from sos.host.storage.volumes import Volume
from sos.status.drive_types import DriveState
from sos.status.shared_disks import describe_sharing

CONFIRMATION_NAME: Final = "use-this-drive"


class UnusableDrive(Exception):
    """No node may start on a path now. ``reason`` continues a sentence that begins with the path.

    ``entry`` is the name of a file that is in the way. It appears in the message but not in
    ``reason``, because the public status shows ``reason``.
    """

    def __init__(
        self, reason: str, state: DriveState = DriveState.FAILED, remedy: str = "", entry: str = ""
    ) -> None:
        cause = f"{reason} ({entry!r})" if entry else reason
        super().__init__(f"{cause}: {remedy}" if remedy else cause)
        self.reason = reason
        self.state = state
        self.remedy = remedy


class DriveOfOtherStore(UnusableDrive):
    def __init__(self) -> None:
        reason = "is a drive of another store than the running one"
        super().__init__(reason, DriveState.FOREIGN, "check the mounts")


class Mount(Struct, frozen=True, kw_only=True):
    point: str = ""
    # The directory of the file system that is mounted there. In a container, only this changes when
    # the host has not mounted the drive.
    root: str = ""


class Drive(Struct, frozen=True, kw_only=True):
    path: str
    mount: Mount


class Layout(Struct, frozen=True, kw_only=True):
    """The drives of a store. Every drive stores the layout, and the highest ``revision`` counts."""

    store_id: str
    cluster_key: str  # Empty if the operator supplies the key.
    listen: str  # The node address of the first drive.
    founders: int  # The first ``founders`` drives form the cluster, or join it as voters.
    drives: tuple[Drive, ...]  # A drive keeps its index for ever.
    is_formed: bool = False
    revision: int = 0
    first_name: str = ""  # The name of the single node that the store has grown from, if any.

    __repr__ = repr_without("cluster_key")

    def name_of(self, index: int) -> str:
        """Return the node name of a drive: d1, d2 and so on.

        A single node that became the first drive keeps its name. If that name is d3, for example,
        the third drive is called d1 instead.
        """
        if index == 0 and self.first_name:
            return self.first_name
        return "d1" if f"d{index + 1}" == self.first_name else f"d{index + 1}"

    def index_of(self, path: str) -> int | None:
        return next((i for i, drive in enumerate(self.drives) if drive.path == path), None)

    def given(self, path: str) -> str:
        """Return the name of a data directory in messages and in the status."""
        return given_path(path, (drive.path for drive in self.drives))

    def with_drive(self, index: int, drive: Drive) -> Layout:
        """Add or move a drive. If another drive had its path, the two exchange places."""
        drives = list(self.drives)
        if (other := self.index_of(drive.path)) is not None:
            drives[other] = drives[index]
        drives[index : index + 1] = [drive]
        return replace(self, drives=tuple(drives))


class Record(Struct, frozen=True, kw_only=True):
    """The content of a drive's record file."""

    index: int
    layout: Layout


class Finding(Struct, frozen=True, kw_only=True):
    """What is at a path. With a ``problem``, the fields after ``is_absent`` are unknown.

    An absent path still has the ``mount`` on which it would be created.
    """

    problem: str = ""
    remedy: str = ""
    state: DriveState = DriveState.OK  # READ_ONLY is no ``problem``: the drive can be inspected.
    is_absent: bool = False
    real_path: str = ""
    mount: Mount = Mount()
    volume: Volume = Volume()
    record: Record | None = None
    content: str = ""  # The name of one entry that holds data, if there is any.
    node: str = ""  # With the incarnation.
    node_name: str = ""
    phase: Phase = Phase.EMPTY
    is_confirmed: bool = False
    authority: bytes = b""  # The certificate and key behind --https.

    __repr__ = repr_without("authority")


def recorded_layout(findings: Mapping[str, Finding]) -> Layout | None:
    """Return the newest layout of the store with the most drives here. Raises: ConfigProblems."""
    layouts = {path: found.record.layout for path, found in findings.items() if found.record}
    if not layouts:
        return None
    # Each file system has one vote. A start that precedes the mounts creates a store on the bare
    # mount points, which all lie on the system's disk. Those paths must not outvote a real drive.
    votes = {
        (layout.store_id, findings[path].volume.pool or path) for path, layout in layouts.items()
    }
    ((store_id, count),) = Counter(store_id for store_id, _ in votes).most_common(1)
    if count * 2 <= len(votes):
        paths = ", ".join(given_path(path, findings) for path in layouts)
        raise ConfigProblems([f"{paths} are drives of different stores: check the mounts"])
    own = (layout for layout in layouts.values() if layout.store_id == store_id)
    return max(own, key=lambda layout: layout.revision)


def most_intact(findings: Mapping[str, Finding], layout: Layout | None) -> str:
    """Return the best path from which to read stored settings, such as the node's name."""

    def intactness(path: str) -> tuple[bool, bool]:
        record = findings[path].record
        is_own = record and layout and record.layout.store_id == layout.store_id
        return bool(is_own), bool(findings[path].node_name)

    return max(findings, key=intactness)


def single_node(findings: Mapping[str, Finding]) -> str | None:
    """Return the path that becomes the first drive of a new store, if exactly one holds a node."""
    paths = [path for path, found in findings.items() if found.node_name]
    return paths[0] if len(paths) == 1 else None


def check_new_store(findings: Mapping[str, Finding]) -> None:
    """Raise ConfigProblems unless all paths but a single node's are empty, or all are absent.

    A single node grows only onto paths that are mounted as an added drive must be.
    """
    if all(found.is_absent for found in findings.values()):
        return
    # Such a path may hold a store, so the message must not ask for an empty one.
    if unreadable := [
        f"{given_path(path, findings)} {refusal(found)}"
        for path, found in findings.items()
        if found.state in (DriveState.FAILED, DriveState.IO_ERRORS, DriveState.HUNG)
    ]:
        raise ConfigProblems(unreadable)
    first = single_node(findings)
    rule = (
        f"{given_path(first, findings)} grows only onto drives that are"
        if first
        else "a new store needs all its drives"
    )
    problems = [
        f"{rule} mounted and empty, but {given_path(path, findings)} {refusal(found)}"
        for path, found in findings.items()
        if found.problem or (found.content and path != first)
    ]
    if problems:
        raise ConfigProblems(problems)
    if first:
        _check_growth_mounts(first, findings)


def _check_growth_mounts(first: str, findings: Mapping[str, Finding]) -> None:
    node = Drive(path=findings[first].real_path or first, mount=findings[first].mount)
    # A converted volume has its node in a subdirectory, which the new drives need not have.
    drives = (node, replace(node, path=given_path(node.path, ())))
    unmounted = [
        given_path(path, findings)
        for path, found in findings.items()
        if not (
            found.is_confirmed or _is_mounted_like(drives, found.real_path or path, found.mount)
        )
    ]
    if unmounted:
        raise ConfigProblems([f"{path} {_unmounted(path)}" for path in unmounted])


def _unmounted(given: str) -> UnusableDrive:
    remedy = f"mount the drive, or confirm this directory with {_confirmation(given)}"
    return UnusableDrive("is empty and is not mounted as expected", DriveState.NOT_MOUNTED, remedy)


def _confirmation(given: str) -> str:
    return f"`touch {shlex.quote(f'{given}/{CONFIRMATION_NAME}')}`"


def refusal(found: Finding) -> UnusableDrive:
    """Explain the problem of a path, or else why its content is in the way."""
    if found.problem:
        return UnusableDrive(found.problem, found.state, found.remedy)
    if found.content == STORE_NAME:
        remedy = f"use `sos minio server`, or add /{STORE_NAME} to each path"
        return UnusableDrive("holds a converted store", DriveState.FOREIGN, remedy)
    if found.node_name or found.content == ".minio.sys":
        owner = f"node {found.node_name}" if found.node_name else "MinIO"
        remedy = "give an empty directory, and copy that store's objects with `sos import`"
        return UnusableDrive(f"holds the data of {owner}", DriveState.FOREIGN, remedy)
    remedy = "move that away, or give an empty subdirectory"
    return UnusableDrive("holds other data", DriveState.FOREIGN, remedy, found.content)


def identify(layout: Layout, path: str, found: Finding, *, may_grow: bool) -> int:
    """Return the index of the drive that may run at ``path``. Raises: UnusableDrive."""
    _check_not_hidden(layout, path, found)
    if found.problem:
        raise refusal(found)
    if found.state is DriveState.READ_ONLY:
        raise UnusableDrive("is mounted read-only", found.state)
    if found.record is not None:
        if found.record.layout.store_id != layout.store_id:
            raise DriveOfOtherStore
        return found.record.index
    index = layout.index_of(path)
    if index is not None and found.node_name == layout.name_of(index):
        return index  # Only the drive record is damaged. The node itself checks its cluster id.
    if found.content:
        raise refusal(found)
    if index is None:
        if len(layout.drives) >= DRIVES_MAX:
            raise UnusableDrive(f"exceeds {DRIVES_MAX} drives: reuse the path of a retired drive")
        # Without a majority, a missing drive may have a newer layout that uses the next index.
        if not may_grow:
            raise UnusableDrive(
                "is new, and is added once the other drives serve requests", DriveState.WAITING
            )
        index = len(layout.drives)
        is_mounted = _is_mounted_like(layout.drives, found.real_path or path, found.mount)
    else:
        is_mounted = bool(found.mount.point) and found.mount == layout.drives[index].mount
    if not (is_mounted or found.is_confirmed):
        raise _unmounted(layout.given(path))
    return index


def _check_not_hidden(layout: Layout, path: str, found: Finding) -> None:
    """Raise UnusableDrive if ``path`` looks empty only because a new mount covers the drive.

    Otherwise the drive would be rebuilt on the new mount, while its data lies hidden below.
    """
    index = layout.index_of(path)
    if index is None or found.record or found.content or found.is_confirmed:
        return
    if _hides(found.mount, layout.drives[index].mount):
        create = "create the directory and " if found.is_absent else ""
        raise UnusableDrive(
            "has no data, because a new mount hides the drive's directory",
            DriveState.HIDDEN,
            "stop SOS and unmount the new file system (`sos help shared-disks` moves a drive); to "
            "rebuild the drive there from the others instead, "
            f"{create}run {_confirmation(layout.given(path))}",
        )


def _hides(mount: Mount, recorded: Mount) -> bool:
    """Whether ``mount`` covers a directory of the file system on which a drive last ran."""
    # In a container, a new mount on the host changes only the mount's root.
    if mount.point == recorded.point:
        return mount.root == "/" and recorded.root != "/"
    return PurePosixPath(recorded.point) in PurePosixPath(mount.point).parents


def _is_mounted_like(drives: tuple[Drive, ...], path: str, mount: Mount) -> bool:
    """Whether a new path is a mount point, or lies below one in the way that ``drives`` do."""
    if all(drive.mount == mount for drive in drives):
        return True
    if mount.root != "/" and all(drive.mount.root == "/" for drive in drives):
        return False  # In a container, this is how a path looks that the host has not mounted.
    subdirectories = {drive.path.removeprefix(drive.mount.point) for drive in drives}
    return path.removeprefix(mount.point) in {"", *subdirectories}


def redundancy_warnings(findings: Mapping[str, Finding]) -> list[str]:
    """Explain which losses these paths cannot survive."""
    warnings = describe_sharing(
        {given_path(path, findings): found.volume.disks for path, found in findings.items()}
    )
    if len(findings) == 2:
        warnings.append(
            "two drives each hold all data, but one of two is no majority: if either fails, reads "
            "and writes stop until it returns or you run `sos recover` "
            "(`sos help two-drives`). Three drives keep serving"
        )
    return warnings

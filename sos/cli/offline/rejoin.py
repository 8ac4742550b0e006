"""`sos rejoin`: resets a stopped node to an empty member, or accepts a moved data directory."""

import http.client
import ssl
import threading
from contextlib import closing
from queue import SimpleQueue
from shlex import quote

import click

from sos.base.limits import READ_BARRIER_S_MAX
from sos.base.timing.clock import SystemClock, SystemIds
from sos.catalog.schema.model import Member, NodeId
from sos.cli.confirmation import confirm
from sos.cli.offline.drives import data_paths, stored_nodes
from sos.cli.options import DIRECTORY, TRIMMED, warn
from sos.cli.target.directories import cluster_of
from sos.cli.target.resolver import describe_cluster
from sos.cluster.bootstrap.identity import lock_stopped
from sos.cluster.disks.ownership import disown_if_copied
from sos.cluster.recovery.force_recover import member_list, renumber_if_alone
from sos.cluster.recovery.rebuild import declare_moved, rejoin_empty
from sos.host.storage.disk import OwnerPreservingDisk
from sos.net.address import parse_address, reachable_address
from sos.node.drives.returning import newest_roster
from sos.raft.member_list import MemberList


@click.command()
@click.argument("directories", metavar="DIR...", nargs=-1, required=True, type=DIRECTORY)
@click.option(
    "--moved",
    is_flag=True,
    help="Keep all data: the directory was moved or copied, and is the latest state of its node.",
)
@click.option(
    "--name", type=TRIMMED, help="The node's name. Needed only if its identity file is damaged."
)
@click.option(
    "--force",
    is_flag=True,
    help="Reset the node even if the other members may lack the majority needed to rebuild it.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def rejoin(
    directories: tuple[str, ...], moved: bool, name: str | None, force: bool, yes: bool
) -> None:
    """Rebuild a stopped node from its peers, or accept a moved directory.

    Without --moved, the node's log and catalog go to DIR/quarantine and its blobs stay. At its next
    start, the node rebuilds from the other members, of which a majority must be running.

    With --moved, all data is kept. Use it after you have moved or copied the directory of a stopped
    node to another disk or machine. This is safe if the node has not run since the copy was made.
    Use it on an older copy only to restore a cluster's only node, or before `sos recover`.

    A moved or copied directory uses a blob disk only after --blob-dir or `sos disk add` names it.

    For a store on several drives, give the paths of `sos serve`. With --moved, the command accepts
    all drives. Otherwise it resets only those that `sos recover` has left out.
    """
    paths = data_paths(directories)
    if len(paths) > 1:
        if name is not None:
            raise click.UsageError("--name is the name of one node: give only its directory")
        paths = _choose_drives(paths, moved=moved)
    which = paths[0] if len(paths) == 1 else f"each of {', '.join(paths)}"
    if moved:
        question = (
            f"Is {which} the latest state of its node? It is if the node has not run "
            "since the directory was moved or copied. With an older copy, acknowledged "
            "writes may be lost"
        )
    else:
        question = (
            f"Make {which} an empty member? Its log and catalog move to its quarantine/ "
            "directory, and its blobs stay. It then rebuilds from the other members, of which "
            "a majority must be running"
        )
    disk = OwnerPreservingDisk()
    # Fail before prompting if the node runs or the directory is unusable.
    for path in paths:
        lock_stopped(disk, path).close()
    if not yes:
        confirm(question, is_required=True, place=describe_cluster(cluster_of(paths[0]), paths[0]))
    for path in paths:
        _rejoin_one(disk, path, moved=moved, name=name, force=force)


def _choose_drives(paths: list[str], *, moved: bool) -> list[str]:
    """Return the drives to act on. Raises: UsageError, if there are none.

    With ``moved``, these are all drives with a node. Otherwise they are the drives that a recovery
    left out.
    """
    nodes = stored_nodes(paths)
    roster = newest_roster(nodes.values())
    chosen = []
    for path, stored in nodes.items():
        # --moved also clears the markers that keep such a node from starting. The operator must
        # decide that for each drive.
        if moved and stored.may_have_more_than(roster):
            warn(f"skipping {path}, which may have writes that the others lack: give it alone")
        elif stored.node and (moved or stored.is_left_out_of(roster)):
            chosen.append(path)
    if not chosen:
        raise click.UsageError(
            "none of these drives needs to rejoin: give --moved for copies, or a single path to "
            "rebuild that drive"
        )
    return chosen


def _rejoin_one(
    disk: OwnerPreservingDisk, directory: str, *, moved: bool, name: str | None, force: bool
) -> None:
    with closing(lock_stopped(disk, directory)):
        blob_dirs = disown_if_copied(disk, directory, ids=SystemIds())
        if moved:
            renumber_if_alone(disk, directory, SystemClock(), SystemIds())
    click.echo(declare_moved(disk, directory) if moved else _reset(disk, directory, name, force))
    if blob_dirs:
        flags = " ".join(f"--blob-dir {quote(path)}" for path in blob_dirs)
        click.echo(
            "Its blob disks still belong to the original directory. To take them over, start the "
            f"node with {flags}. The original then refuses them."
        )


def _reset(disk: OwnerPreservingDisk, directory: str, name: str | None, force: bool) -> str:
    clock = SystemClock()
    # Reading the member list cleans up the directory as a start does, so it needs the lock.
    with closing(lock_stopped(disk, directory)):
        members = member_list(disk, directory, clock, needs_blobs=False)
    return rejoin_empty(
        disk,
        directory,
        ids=SystemIds(),
        clock=clock,
        name=name,
        listed=None if members is None else set(map(NodeId, members.nodes)),
        voters=None if members is None else set(map(NodeId, members.voters)),
        is_served=lambda name: members is not None and is_served_by(members, name),
        is_forced=force,
    )


def is_served_by(members: MemberList, name: str) -> bool:
    """Whether the cluster has a quorum without node ``name``, judged by its S3 endpoints."""
    others = [member for member in members.members if member.s3_address and member.name != name]
    answers: SimpleQueue[bool] = SimpleQueue()

    def ask(member: Member) -> None:
        serves = False
        try:
            serves = _serves(member)
        finally:
            answers.put(serves)

    # Daemon threads, because a pool would wait for a hung member on exit, even after Ctrl-C.
    for member in others:
        threading.Thread(target=ask, args=(member,), daemon=True).start()
    return any(answers.get() for _ in others)


def _serves(member: Member) -> bool:
    """Probe a member with HeadBucket. A 404 or 403 needs a quorum; without one the reply is 503."""
    node = parse_address(member.address)
    s3 = parse_address(member.s3_address)
    host = reachable_address(s3, node.host).host
    timeout_s = READ_BARRIER_S_MAX + 2.0
    # The certificate is not verified: the probe sends no secret and reads only the status.
    unverified = ssl.create_default_context()
    unverified.check_hostname = False
    unverified.verify_mode = ssl.CERT_NONE
    for connection in (
        http.client.HTTPConnection(host, s3.port, timeout=timeout_s),
        http.client.HTTPSConnection(host, s3.port, timeout=timeout_s, context=unverified),
    ):
        try:
            connection.request("HEAD", "/sos-rejoin-asks")
            answer = connection.getresponse()
            # A proxy's error page lacks this header.
            is_s3 = answer.getheader("x-amz-request-id") is not None
            return is_s3 and answer.status < http.client.INTERNAL_SERVER_ERROR
        except OSError, http.client.HTTPException:
            continue  # The connection failed, or the port uses the other protocol.
        finally:
            connection.close()
    return False

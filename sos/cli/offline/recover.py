"""`sos recover`: continues a cluster with its survivors after a majority is permanently lost."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from enum import Enum, auto
from functools import partial

import click

from sos.base.limits import PEER_CONNECT_S_MAX, PEER_DEAD_S
from sos.base.names.node_id import name_of
from sos.base.names.roles import Role
from sos.base.text.text_input import split_list
from sos.base.timing.clock import SystemClock
from sos.cli.confirmation import confirm
from sos.cli.offline.drives import choose_survivors, data_paths, survey_drives
from sos.cli.options import DIRECTORY, UserPath, fail
from sos.cli.quantities import Count
from sos.cli.repetition import one_value_option
from sos.cli.target.directories import cluster_of
from sos.cli.target.resolver import describe_cluster
from sos.cluster.recovery.force_recover import RecoveryPlan, Survey
from sos.cluster.recovery.force_recover import recover as recover_directory
from sos.host.storage.disk import OwnerPreservingDisk
from sos.net.address import parse_address
from sos.raft.epochs import count_of


class _Probe(Enum):
    """The result of probing a member's node address."""

    REFUSED = auto()
    UNREACHABLE = auto()  # The connection attempt timed out.
    HUNG = auto()
    RUNNING = auto()


@click.command()
@click.argument("directories", metavar="DIR...", nargs=-1, required=True, type=DIRECTORY)
@one_value_option(
    "--only",
    advice="give one list with commas",
    default="",
    metavar="NAME,...",
    help="The names of all surviving members. Required, unless several drives are given.",
)
@click.option(
    "--epoch",
    type=Count(0, 2**31 - 1),  # Half the range of the epoch field in the handshake.
    default=0,
    help="The epoch that `sos recover` printed on the first survivor.",
)
@click.option(
    "--force",
    is_flag=True,
    help="Continue even if a process responds at another member's address.",
)
@one_value_option(
    "--never-admitted",
    advice="give one list with commas",
    default="",
    metavar="NAME,...",
    help="Nodes that asked to join but never became members.",
)
@click.option(
    "--bodies-from",
    multiple=True,
    type=UserPath(exists=True, dir_okay=False, resolve_path=True),
    metavar="FILE",
    help="The catalog/*/data.mdb of another stopped member, from which to restore small "
    "objects that are damaged here. May be repeated.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def recover(
    directories: tuple[str, ...],
    only: str,
    epoch: int,
    force: bool,
    never_admitted: str,
    bodies_from: tuple[str, ...],
    yes: bool,
) -> None:
    """Continue with the surviving members after a majority is lost.

    Run this on the data directory of each survivor while it is stopped. The command shows what may
    be lost and asks before it changes anything.

    If the survivors' member lists differ, start on the one with the newest list. If only a joining
    node survives, back up its directory, use --only NAME=HOST:PORT, and never start the old members
    again. That node may hold little data.

    For a store on several drives, give the paths of `sos serve`. The command then finds the
    surviving drives, and recovers all of them.
    """
    paths = data_paths(directories)
    names = split_list(only)
    waiting = split_list(never_admitted)
    are_drives = len(paths) > 1
    if are_drives:
        surveys = survey_drives(paths)
        kept = choose_survivors(surveys, names)
        paths = list(kept)
        names = [drive.node for drive in kept.values()]
        waiting += (name_of(drive.node) for drive in surveys.values() if drive.node not in names)
        epochs = {drive.epoch for drive in kept.values()}
        if len(epochs) > 1:  # Finish an interrupted run.
            epoch = epoch or count_of(max(epochs))
    elif not names:
        raise click.UsageError("Missing option '--only': name the survivors, or give all drives")
    if bodies_from and len(set(names)) > 1:
        raise click.UsageError("--bodies-from needs a single survivor: name one in --only")
    run = partial(
        recover_directory,
        OwnerPreservingDisk(),
        clock=SystemClock(),
        never_admitted=waiting,
        bodies_from=bodies_from,
    )
    # The first directory begins the new epoch, and the other drives follow it. Each one is planned
    # without a write (``is_sure=False``), so that the question covers all losses.
    first, *others = paths
    survey, plan = run(first, names, begun=epoch, is_sure=False)
    follow = partial(run, only=split_list(plan.others), begun=count_of(plan.survivors.epoch))
    plans = [(survey, plan), *(follow(path, is_sure=False) for path in others)]
    if not plan.is_done:
        if not force:
            refuse_running_members(survey, plan)
        for line in dict.fromkeys(line for pair in plans for line in describe_plan(*pair)):
            click.echo(line)
        if not yes:
            confirm(
                "Begin a new epoch with these members alone?",
                is_required=True,
                place=describe_cluster(cluster_of(first), ", ".join(paths)),
            )
        survey, plan = run(first, names, begun=epoch, is_sure=True)
    for path in others:
        follow(path, is_sure=True)
    if are_drives:
        click.echo(
            f"recovered {', '.join(paths)}: start SOS with all its paths, and empty drives join. "
            "Keep the drives that were left out until `sos doctor` exits with 0"
        )
    else:
        click.echo("\n".join(next_steps(survey, plan)))


def refuse_running_members(survey: Survey, plan: RecoveryPlan) -> None:
    """Fail if a member that must be stopped runs or hangs, and warn if one is unreachable.

    A running member would later exit, or continue as a separate cluster. Raises: CommandFailed.
    """
    with ThreadPoolExecutor() as pool:
        probes = {
            f"{member.name} at {member.address}": pool.submit(_probe, member.address)
            for member in plan.idle
        }
    running = [name for name, probe in probes.items() if probe.result() is _Probe.RUNNING]
    hung = [name for name, probe in probes.items() if probe.result() is _Probe.HUNG]
    if hung and not running:
        fail(
            f"{', '.join(hung)} takes connections and does not answer: the process is "
            "paused, hung or starting, and may resume with its data. Let it resume and check "
            "`sos status` there, or stop it and repeat this command. Use `--force` if it is "
            "not an SOS node"
        )
    if running and survey.knows_more:
        fail(
            f"{', '.join(running)} answers: the cluster has continued without writes that only "
            "this directory has, and would stop if it learned of a recovery. To read this "
            "directory, keep it, and start this node on a new one. Then repeat this command "
            "with `--force` on a machine that cannot reach the others"
        )
    if running and plan.is_apart:
        fail(
            f"{', '.join(running)} answers. If it has its data, this node is not needed: "
            "recover there if no majority is left. If it runs on an empty directory (see "
            "`sos status` there), stop it and repeat this command. Use `--force` if it is "
            "not an SOS node"
        )
    if running:
        fail(
            f"{', '.join(running)} answers, and would stay behind. If it has its data, start "
            "this node instead, and it continues with the others. If it runs on an empty or "
            "damaged directory (see `sos status` there), stop it and repeat this command. "
            "Use `--force` if it is not an SOS node"
        )
    unreachable = [name for name, probe in probes.items() if probe.result() is _Probe.UNREACHABLE]
    if unreachable:
        click.echo(
            f"no sign from {', '.join(unreachable)}: the machine may be off, but it may also be "
            "behind a firewall or run a process that has long been paused. Make sure that it "
            "cannot resume with its data"
        )


def _probe(address: str) -> _Probe:
    """Connect, half-close, and wait for the peer to close.

    The kernel also accepts connections for a suspended process, but only a running one closes them.
    """
    place = parse_address(address)
    try:
        connection = socket.create_connection((place.host, place.port), timeout=PEER_CONNECT_S_MAX)
    except TimeoutError:
        return _Probe.UNREACHABLE
    except OSError:
        return _Probe.REFUSED
    with connection, suppress(OSError):  # A reset also counts as a response.
        connection.settimeout(PEER_DEAD_S)
        connection.shutdown(socket.SHUT_WR)
        try:
            connection.recv(1)
        except TimeoutError:
            return _Probe.HUNG
    return _Probe.RUNNING


def describe_plan(survey: Survey, plan: RecoveryPlan) -> list[str]:
    """Describe which members continue and what may be lost."""
    lines = [
        f"members: {', '.join(member.node for member in survey.members.members)}",
        f"go on:   {', '.join(member.node for member in plan.survivors.members)}",
        f"left out for good: {', '.join(plan.lost) or 'nobody more'}",
    ]
    salvage = survey.salvage
    last = survey.last_index
    if salvage is not None:
        lines += [f"found damaged: {salvage.damage}", f"what is left: {salvage.use.value}"]
    if plan.is_apart:
        lines.append("this node was not admitted yet: any member's directory may have newer data")
    lines += _describe_roles(survey, plan)
    losses = []
    if plan.may_lose:
        losses.append(
            f"MAY BE LOST: writes acknowledged by {survey.members.majority} members that are "
            f"all left out. This directory has the log up to entry {last}. Of objects above "
            "16 KiB, it has only the replicas that were stored on it."
        )
    if survey.lacks_after is not None:
        losses.append(
            f"MAY BE LOST: what was acknowledged after entry {survey.lacks_after}, the last "
            "usable entry here, unless another survivor has it"
        )
    if salvage is not None and salvage.bodies_lost:
        losses.append(
            f"LOST: the bytes of {salvage.bodies_lost} small objects or parts. They stay in "
            "listings, a GET fails, and `sos scrub` names them. If another member has an "
            "intact catalog, recover there instead. A damaged catalog may still have these "
            "bytes: copy its catalog/*/data.mdb here and pass it with --bodies-from"
        )
    if salvage is not None and not salvage.adds_up:
        losses.append(
            "MAY BE LOST: a change of an access key, a policy or a lock, because the "
            "remaining records do not match the catalog checksum: review them"
        )
    if plan.blobs_left_out:
        losses.append(
            f"MAY BE LOST: the bytes of {plan.blobs_left_out} objects or parts up to entry "
            f"{last}, and of objects copied from them: this directory knows no survivor with "
            "a replica, or too few with a fragment. Keep the disks of the members that are left out"
        )
    if plan.may_lose or survey.lacks_after is not None:
        losses.append(
            "The lost writes may include the revocation of a key, a policy or a lock: review "
            "these once the cluster serves again (`sos key list`)"
        )
    sound = "nothing that was acknowledged is lost, if all of these directories are sound"
    if plan.blobs_left_out is None:
        sound += " and their nodes were in sync"
    return [*lines, *(losses or [sound])]


def _describe_roles(survey: Survey, plan: RecoveryPlan) -> list[str]:
    """Describe what happens to the surviving storage nodes."""
    storage = {member.node for member in survey.members.members if member.role is not Role.VOTER}
    kept = [member for member in plan.survivors.members if member.node in storage]
    lines = [
        f"no voter is left, so {member.name} becomes one: `sos member promote` two more afterwards"
        for member in kept
        if member.role is Role.VOTER
    ]
    if temporary := [member.name for member in kept if member.role is not Role.VOTER]:
        lines.append(f"storage nodes that vote until there is a leader: {', '.join(temporary)}")
    return lines


def next_steps(survey: Survey, plan: RecoveryPlan) -> list[str]:
    """The instructions to print after the recovery."""
    node = survey.node
    joined = [m.name for m in survey.members.members if m.node not in plan.survivors.nodes]
    if plan.is_done and joined:
        return [
            f"{node} has long been in epoch {count_of(plan.survivors.epoch)}, and "
            f"{', '.join(joined)} joined since: start all members; if too few of them are "
            "left, repeat this without --epoch"
        ]
    others = [member.node for member in plan.survivors.members if member.node != node]
    epoch = count_of(plan.survivors.epoch)
    lines = [f"{node} {'is already' if plan.is_done else 'goes on'} in epoch {epoch}"]
    if others:
        lines += [
            f"run this on each of {', '.join(others)} that has not been recovered yet, before "
            "you start any survivor:",
            f"    sos recover DIR --only {plan.others} --epoch {epoch}",
            "then start all of them: they elect a leader once all are running",
        ]
    if not plan.lost:
        return lines
    if plan.is_apart:
        return [
            *lines,
            "never start a left-out member with its old directory: this node was not a "
            "member, so they would not stop on learning of this recovery, and a majority of "
            "them would form a second cluster. Start new nodes empty, with `--join`",
        ]
    return [
        *lines,
        "never start a left-out member with its old directory: it would run until it learns "
        "of this recovery. `sos rejoin DIR` makes it an empty node, which is readmitted "
        "automatically; `sos member add` waits for that",
        "start emptied seeds only while the survivors run, or with `--join "
        f"{','.join(member.address for member in plan.survivors.members)}` in place of --seeds: "
        "seeds that no survivor reaches form a new, empty cluster",
    ]

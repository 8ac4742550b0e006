"""`sos recover`: continues a cluster with its survivors after a majority is permanently lost."""

from __future__ import annotations

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from enum import Enum, auto
from functools import partial

import click

from sos.base.clock import SystemClock
from sos.base.limits import PEER_CONNECT_S_MAX, PEER_DEAD_S
from sos.base.text_input import split_list
from sos.cli.options import DIRECTORY, UserPath, confirm, fail
from sos.cluster.recovery.force_recover import Plan, Survey
from sos.cluster.recovery.force_recover import recover as recover_directory
from sos.config.loader import parse_address
from sos.host.disk import OwnersDisk
from sos.raft.epochs import count_of


class _Heard(Enum):
    """The result of probing a member's node address."""

    NOBODY = auto()
    NO_SIGN = auto()  # The connection attempt timed out.
    SILENCE = auto()
    ANSWER = auto()


@click.command()
@click.argument("directory", metavar="DIR", type=DIRECTORY)
@click.option("--only", required=True, metavar="NAME,...", help="all members that survived")
@click.option(
    "--epoch",
    type=click.IntRange(0, 2**31 - 1),  # Half the range of the epoch field in the handshake.
    default=0,
    help="that another survivor began: its command prints it",
)
@click.option(
    "--force",
    is_flag=True,
    help="although somebody answers at a member's address",
)
@click.option(
    "--never-admitted", default="", metavar="NAME,...", help="nodes that only waited to be members"
)
@click.option(
    "--bodies-from",
    multiple=True,
    type=UserPath(exists=True, dir_okay=False, resolve_path=True),
    metavar="FILE",
    help="the catalog/*/data.mdb of another stopped member, for small bodies that are damaged here; may be repeated",
)
@click.option("--yes", is_flag=True, help="do not ask")
def recover(
    directory: str,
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
    """
    names = split_list(only)
    if bodies_from and len(set(names)) > 1:
        raise click.UsageError("--bodies-from is for a node that goes on alone: name one in --only")
    run = partial(
        recover_directory,
        OwnersDisk(),
        directory,
        names,
        clock=SystemClock(),
        begun=epoch,
        never_admitted=split_list(never_admitted),
        bodies_from=bodies_from,
    )
    survey, plan = run(is_sure=False)
    if not plan.is_done:
        if not force:
            _refuse_living(survey, plan)
        for line in _picture(survey, plan):
            click.echo(line)
        if not yes:
            confirm("Begin a new epoch with these members alone?")
        survey, plan = run(is_sure=True)
    for line in next_steps(survey, plan):
        click.echo(line)


def _refuse_living(survey: Survey, plan: Plan) -> None:
    """Fail if a member that must be stopped still responds. Raises: CommandFailed.

    A running member would later exit, or continue as a separate cluster.
    """
    with ThreadPoolExecutor() as pool:
        heard = {
            f"{one.name} at {one.address}": pool.submit(_knock, one.address) for one in plan.idle
        }
    living = [who for who, what in heard.items() if what.result() is _Heard.ANSWER]
    silent = [who for who, what in heard.items() if what.result() is _Heard.SILENCE]
    if silent and not living:
        fail(
            f"{', '.join(silent)} takes connections and does not answer: a process that is paused, hangs or is starting, and may go "
            "on with its data. Let it go on, and see `sos status` there; or end it, then repeat this; `--force` if that is no node of SOS"
        )
    if living and survey.knows_more:
        fail(
            f"{', '.join(living)} answers: the cluster went on without what only this directory has, and would end when it hears "
            "of a recovery. To read what is here: first let an empty node take the place of this one; then repeat this with `--force` on "
            "a machine that cannot reach the others"
        )
    if living and plan.is_apart:
        fail(
            f"{', '.join(living)} answers. If it has its data, this node is not needed: recover there if no majority is left. If it "
            "runs on an empty directory (`sos status` there), stop it, then repeat this; `--force` if that is no node of SOS"
        )
    if living:
        fail(
            f"{', '.join(living)} answers, and would stay behind. If it has its data, start this node, and it goes on with the "
            "others; if it runs on an empty or damaged directory (`sos status` there), stop it, then repeat this; `--force` if that is "
            "no node of SOS"
        )
    if unsure := [who for who, what in heard.items() if what.result() is _Heard.NO_SIGN]:
        click.echo(
            f"no sign from {', '.join(unsure)}: that is a machine that is off, but also one behind a firewall, or a process that has "
            "been paused for long. Be sure that it does not go on with its data"
        )


def _knock(address: str) -> _Heard:
    """Connect, half-close, and wait for the peer to close.

    The kernel also accepts connections for a suspended process, but only a running one closes them.
    """
    place = parse_address(address)
    try:
        connection = socket.create_connection((place.host, place.port), timeout=PEER_CONNECT_S_MAX)
    except TimeoutError:
        return _Heard.NO_SIGN
    except OSError:
        return _Heard.NOBODY
    with connection, suppress(OSError):  # A reset also counts as a response.
        connection.settimeout(PEER_DEAD_S)
        connection.shutdown(socket.SHUT_WR)
        try:
            connection.recv(1)
        except TimeoutError:
            return _Heard.SILENCE
    return _Heard.ANSWER


def _picture(survey: Survey, plan: Plan) -> list[str]:
    """Describe which members continue and what may be lost."""
    lines = [
        f"members: {', '.join(member.node for member in survey.members.members)}",
        f"go on:   {', '.join(member.node for member in plan.survivors.members)}",
        f"left out for good: {', '.join(plan.lost) or 'nobody more'}",
    ]
    salvage, last = survey.salvage, survey.last_index
    if salvage is not None:
        lines += [f"found damaged: {salvage.damage}", f"what is left: {salvage.use.value}"]
    if plan.is_apart:
        lines.append("this node was not admitted yet: the directory of any member may have more")
    losses = []
    if plan.may_lose:
        losses.append(
            f"MAY BE LOST: what was acknowledged by {survey.members.majority} members that are all left out. This "
            f"directory has the log up to entry {last}; of objects above 16 KiB it has those copies that were on it."
        )
    if survey.lacks_after is not None:
        losses.append(
            f"MAY BE LOST: what was acknowledged after entry {survey.lacks_after}, the last one here that can be used, unless another "
            "survivor has it"
        )
    if salvage is not None and salvage.bodies_lost:
        losses.append(
            f"LOST: the bytes of {salvage.bodies_lost} small objects or parts. They stay in listings, a GET is an error, and "
            "`sos scrub` names them. If another member has a sound catalog, recover there instead; a damaged one may "
            "still have these: copy its catalog/*/data.mdb here, and name that with --bodies-from"
        )
    if salvage is not None and not salvage.adds_up:
        losses.append(
            "MAY BE LOST: a change of an access key, a policy or a lock, for the records that are left do not add up: look at them"
        )
    if plan.blobs_left_out:
        losses.append(
            f"MAY BE LOST: the bytes of {plan.blobs_left_out} objects or parts up to entry {last}, and so of all copies of them: this "
            "directory knows no survivor that has them. Keep the disks of those that are left out"
        )
    if plan.may_lose or survey.lacks_after is not None:
        losses.append(
            "What is lost may be the revocation of a key, a policy or a lock, too: look at them once it serves (`sos key list`)"
        )
    sound = "nothing that was acknowledged is lost, if all of these directories are sound"
    if plan.blobs_left_out is None:
        sound += " and their nodes were in sync"
    return [*lines, *(losses or [sound])]


def next_steps(survey: Survey, plan: Plan) -> list[str]:
    """The instructions to print after the recovery."""
    node = survey.node
    joined = [m.name for m in survey.members.members if m.node not in plan.survivors.nodes]
    if plan.is_done and joined:
        return [
            f"{node} has long been in epoch {count_of(plan.survivors.epoch)}, and {', '.join(joined)} joined since: start all; "
            "if too few of them are left, repeat this without --epoch"
        ]
    others = [member.node for member in plan.survivors.members if member.node != node]
    epoch = count_of(plan.survivors.epoch)
    lines = [f"{node} {'is already' if plan.is_done else 'goes on'} in epoch {epoch}"]
    if others:
        lines += [
            f"run on each of {', '.join(others)} that is not yet, stopped, before any of them is started:",
            f"    sos recover DIR --only {plan.others} --epoch {epoch}",
            "then start all of them: they elect a leader once all are there",
        ]
    if not plan.lost:
        return lines
    if plan.is_apart:
        return [
            *lines,
            "never start one of those that were left out with its old directory: this node was no member, so they do not end "
            "when they hear of this, and a majority of them would be a second cluster. Start new nodes empty, with `--join`",
        ]
    return [
        *lines,
        "never start one of those that were left out with its old directory (it ends once it hears of this, and not "
        "before): `sos rejoin DIR` makes it an empty node, which is let in again by itself; `sos member add` waits for that",
    ]

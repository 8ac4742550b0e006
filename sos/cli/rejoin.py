"""`sos rejoin`: a stopped node comes back as an empty member, or its directory is declared to be no copy."""

from __future__ import annotations

import http.client
import ssl
import threading
from contextlib import closing
from queue import SimpleQueue

import click

from sos.base.clock import SystemClock, SystemIds
from sos.base.limits import READ_BARRIER_S_MAX
from sos.catalog.schema.model import NodeId
from sos.cli.options import DIRECTORY, TRIMMED, confirm
from sos.cluster.bootstrap.identity import lock_stopped
from sos.cluster.recovery.force_recover import member_list
from sos.cluster.recovery.rebuild import declare_moved, rejoin_empty
from sos.config.loader import parse_address
from sos.config.model import reached_at
from sos.host.disk import OwnersDisk
from sos.raft.members import Member, MemberList


@click.command()
@click.argument("directory", metavar="DIR", type=DIRECTORY)
@click.option("--moved", is_flag=True, help="the directory was moved; nothing newer ever ran")
@click.option("--name", type=TRIMMED, help="of its node, if its identity file is damaged")
@click.option(
    "--force", is_flag=True, help="also if the others may be no majority that can heal it"
)
@click.option("--yes", is_flag=True, help="do not ask")
def rejoin(directory: str, moved: bool, name: str | None, force: bool, yes: bool) -> None:
    """Bring a stopped node back as an empty member."""
    if moved:
        question = (
            f"Did no node ever run on a newer state of {directory} than this one? If one did, writes that were "
            "acknowledged may be lost"
        )
    else:
        question = (
            f"Make {directory} an empty member? What it has is put into {directory}/quarantine, blobs stay, and a "
            "majority of the other members, which has to run, heals it"
        )
    disk, clock = OwnersDisk(), SystemClock()
    lock_stopped(disk, directory).close()  # no question about what cannot be done
    if not yes:
        confirm(question)
    if moved:
        click.echo(declare_moved(disk, directory))
        return
    with closing(lock_stopped(disk, directory)):  # this cleans up as a start does
        members = member_list(disk, directory, clock)
    said = rejoin_empty(
        disk,
        directory,
        ids=SystemIds(),
        clock=clock,
        name=name,
        listed=None if members is None else set(map(NodeId, members.nodes)),
        is_served=lambda name: members is not None and _is_served(members, name),
        is_forced=force,
    )
    click.echo(said)


def _is_served(members: MemberList, name: str) -> bool:
    """Whether a majority goes on without the stopped node: then at least one of its S3 endpoints answers."""
    others = [one for one in members.members if one.s3_address and one.name != name]
    answers: SimpleQueue[bool] = SimpleQueue()

    def ask(member: Member) -> None:
        serves = False
        try:
            serves = _serves(member)
        finally:
            answers.put(serves)

    for member in others:  # no pool: its end waits for one that stands still, also after Ctrl-C
        threading.Thread(target=ask, args=(member,), daemon=True).start()
    return any(answers.get() for _ in others)


def _serves(member: Member) -> bool:
    """A majority is needed to say that a bucket is not there, or none of the caller's; the answer is 503 without one."""
    node, s3 = parse_address(member.address), parse_address(member.s3_address)
    host, timeout_s = reached_at(s3, node.host).host, READ_BARRIER_S_MAX + 2.0
    trusting = ssl.create_default_context()  # nothing secret is sent, and nothing but a number read
    trusting.check_hostname = False
    trusting.verify_mode = ssl.CERT_NONE
    for connection in (
        http.client.HTTPConnection(host, s3.port, timeout=timeout_s),
        http.client.HTTPSConnection(host, s3.port, timeout=timeout_s, context=trusting),
    ):
        try:
            connection.request("HEAD", "/sos-rejoin-asks")
            answer = connection.getresponse()
            is_s3 = answer.getheader("x-amz-request-id") is not None  # and no page of a proxy
            return is_s3 and answer.status < http.client.INTERNAL_SERVER_ERROR
        except (OSError, http.client.HTTPException):
            continue  # refused, or the other protocol
        finally:
            connection.close()
    return False

"""Where members are: a move takes their other ports along, and the list follows who says that it is elsewhere. Pure."""

from __future__ import annotations

from dataclasses import replace

from sos.catalog.schema.model import NodeId
from sos.cluster.membership.promotion import ProposeList, Situation, Step
from sos.config.model import is_loopback, parse_address
from sos.raft.members import Member


def moved(member: Member, address: str) -> Member:
    """``member`` at another address. Its other ports move along, until it says itself where they are."""
    before, after = parse_address(member.address), parse_address(address)

    def follow(text: str) -> str:
        try:
            old = parse_address(text)
        except ValueError:
            return text
        if old.host != before.host:
            return text
        return str(replace(old, host=after.host))

    blob = member.blob_address
    try:
        offset = parse_address(blob).port - before.port
        port = after.port + offset
        blob = str(replace(parse_address(follow(blob)), port=port if 0 < port < 65536 else 1))
    except ValueError:
        blob = member.blob_address
    return replace(member, address=address, blob_address=blob, s3_address=follow(member.s3_address))


def is_out_of_reach(member: Member, address: str, situation: Situation) -> bool:
    """Whether a move to ``address`` would hide ``member`` from the others. One that says it runs there is meant to."""
    says = situation.relocated.get(NodeId(member.node))
    members = situation.members.members
    return (
        is_loopback(address)
        and len(members) > 1
        and not any(is_loopback(one.address) for one in members)
        and (says is None or says.address != address)
    )


def follow(situation: Situation) -> Step | None:
    """A member says that it takes blobs or S3 requests elsewhere than the list has it, for example after a move."""
    for member in situation.members.members:
        says = situation.relocated.get(NodeId(member.node))
        if says is None or not situation.may_change or not situation.can_commit(situation.members):
            continue
        now = replace(member, blob_address=says.blob_address, s3_address=says.s3_address)
        if len(situation.members.members) == 1:  # nobody else could know where it is
            now = replace(now, address=says.address)
        if now != member:
            why = (
                f"{member.name} is at {now.address}, takes blobs at {now.blob_address} and requests at "
                f"{now.s3_address}"
            )
            return ProposeList(members=situation.members.with_member(now), why=why)
    return None


def move_advice(member: Member, address: str) -> str:
    """How a person gives ``member`` that address: one that is leaving cannot be moved."""
    move = f"`sos member move {member.name} {address}`"
    if not member.leaving:
        return move
    return (
        "it is leaving, so let it go; if it is to stay, end the command that removes it, run "
        f"`sos member add {member.name}={member.address}`, then {move}"
    )


def misplaced(situation: Situation) -> list[str]:
    """Members that are connected, for they dial the others, and that nobody finds where the list has them."""
    return [
        f"{member.name} runs at {says.address}, and the others look for it at {member.address}: "
        + _either_way(member, says.address)
        for member in situation.members.members
        if (says := situation.relocated.get(NodeId(member.node))) is not None
        and says.address != member.address
    ]


def _either_way(member: Member, address: str) -> str:
    """A node whose --seeds were forgotten runs on loopback: the list must not follow it there."""
    back = f"start it with --listen {member.address}"
    if is_loopback(address) and not is_loopback(member.address):
        return back
    return f"{move_advice(member, address)}, or {back}"

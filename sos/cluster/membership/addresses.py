"""Keeps the addresses in the member list up to date when a member moves. Pure.

`sos member move` changes a member's node address and derives its other addresses from it. Once the
member announces its actual blob and S3 addresses, the leader corrects the list. Only a cluster of
one adopts a new node address without the command.
"""

from copy import replace

from sos.catalog.schema.model import Member, NodeId
from sos.cluster.membership.promotion import LeaderView, ProposeList, Step
from sos.net.address import is_loopback, parse_address


def moved(member: Member, address: str) -> Member:
    """Return ``member`` with a new node address.

    The blob and S3 addresses are derived from the new address. They are a guess, which holds until
    the member announces its real addresses.
    """
    before = parse_address(member.address)
    after = parse_address(address)

    def on_new_host(text: str) -> str:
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
        blob = str(replace(parse_address(on_new_host(blob)), port=port if 0 < port < 65536 else 1))
    except ValueError:
        blob = member.blob_address
    return replace(
        member, address=address, blob_address=blob, s3_address=on_new_host(member.s3_address)
    )


def is_out_of_reach(member: Member, address: str, situation: LeaderView) -> bool:
    """Return whether a move to ``address`` would hide ``member`` on a loopback address.

    The move is taken as intended if the member announces that it already runs at ``address``.
    """
    announced = situation.relocated.get(NodeId(member.node))
    members = situation.members.members
    return (
        is_loopback(address)
        and len(members) > 1
        and not any(is_loopback(other.address) for other in members)
        and (announced is None or announced.address != address)
    )


def follow(situation: LeaderView) -> Step | None:
    """Propose a corrected list if a member announces other blob or S3 addresses than it lists."""
    for member in situation.members.members:
        announced = situation.relocated.get(NodeId(member.node))
        if (
            announced is None
            or not situation.may_change
            or not situation.can_commit(situation.members)
        ):
            continue
        corrected = replace(
            member, blob_address=announced.blob_address, s3_address=announced.s3_address
        )
        # The only member of a cluster is also the authority on its node address.
        if len(situation.members.members) == 1:
            corrected = replace(corrected, address=announced.address)
        if corrected != member:
            why = (
                f"{member.name} is at {corrected.address}, with blob address "
                f"{corrected.blob_address} and S3 address {corrected.s3_address}"
            )
            return ProposeList(members=situation.members.with_member(corrected), why=why)
    return None


def move_advice(member: Member, address: str) -> str:
    """Return advice on how to move ``member`` to ``address``. A leaving member cannot be moved."""
    move = f"`sos member move {member.name} {address}`"
    if not member.leaving:
        return move
    return (
        "it is leaving, so no action is needed; to keep it, stop the command that removes it, run "
        f"`sos member add {member.name}={member.address}`, then {move}"
    )


def misplaced(situation: LeaderView) -> list[str]:
    """Return a warning for each member that runs at another address than the listed one.

    Such a member is still connected because it dials its peers, but they cannot dial it.
    """
    if len(situation.members.members) == 1:
        return []  # ``follow`` corrects the list.
    return [
        f"{member.name} runs at {announced.address}, and the others look for it at "
        f"{member.address}: " + _mismatch_advice(member, announced.address)
        for member in situation.members.members
        if (announced := situation.relocated.get(NodeId(member.node))) is not None
        and announced.address != member.address
    ]


def _mismatch_advice(member: Member, address: str) -> str:
    """Return advice on how to resolve an address mismatch.

    A node that was started without its --seeds listens on loopback, so a move there is never
    advised.
    """
    restart_advice = f"start it with --listen {member.address}"
    if is_loopback(address) and not is_loopback(member.address):
        return restart_advice
    return f"{move_advice(member, address)}, or {restart_advice}"

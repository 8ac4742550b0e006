"""The rules for removing a member, which keep both the log and the blobs safe. Pure.

`sos member remove` is refused for the last voter, and if the rest could not commit or would lose
the write quorum. It is also refused if it would let clocks that are over 15 minutes ahead decide
lifecycle expiration and lock retention. It waits while a wiped member is being readmitted. With a
replica count R, it is refused if fewer than R members would remain, or if the missing replicas do
not fit.

Under `replicas all`, every blob needs a majority of the remaining members as holders. Otherwise
each blob of the leaving member needs R of those that are not out, or all if they are fewer. A write
quorum of these holders must be connected and have had their inventories compared.

If the member is unreachable and holds blobs that no reachable member has, the removal waits and
then reports their number. `--lost N` accepts the loss of up to N such blobs.

The catalog lists no replicas on a missing or failed disk. So if the member has such a disk, every
blob without a holder counts toward N, until the disk is back and the member has been compared. A
new leader does not know the disks of an unreachable member, so under a replica count those blobs
count for every unreachable member.
"""

from copy import replace
from typing import Final

from sos.base.limits import MIB
from sos.catalog.schema.model import Member, NodeId
from sos.cluster.membership.change_types import Change
from sos.cluster.membership.promotion import (
    LeaderView,
    ProposeList,
    TransferLeadership,
    Wait,
    was_wiped,
)
from sos.cluster.membership.verdicts import (
    BEING_APPLIED,
    IF_STUCK,
    MEMBER_GONE_S,
    Verdict,
    candidate_of,
    count_members,
    done,
    member_of,
    names_of,
    obstacle_suffix,
    refused,
    unknown_text,
    was_removed,
    working,
)
from sos.cluster.time.clocks import unchecked_clocks
from sos.raft.member_list import MemberList
from sos.shared.redundancy import write_quorum

_NEAR_ENTRIES: Final = 1000


def evaluate_removal(change: Change, situation: LeaderView) -> Verdict:
    """Return the state of the removal of ``change.name``, and its next step."""
    name = change.name
    member = member_of(situation, name)
    if member is None:
        candidates = situation.candidates.values()
        if any(candidate.name == name and candidate.requests_promotion for candidate in candidates):
            return working(f"{name} is being admitted again; it is removed after that{IF_STUCK}")
        # A list without the member can take effect before the catalog records the removal.
        if not situation.may_change:
            return working(BEING_APPLIED)
        if was_removed(name, situation):
            return done(f"{name} is not a member{_two_voters_suffix(situation)}")
        return refused(unknown_text(name, situation))
    rest = situation.members.without(member.node)
    if not rest.members:
        return refused(f"{name} is the last member: stop it, and the cluster is gone")
    if not rest.voters:
        return refused(f"{name} is the last voter: `sos member promote` another node first")
    if not member.leaving and (verdict := _capacity_verdict(member, rest, situation)):
        return verdict
    # The census still counts the replicas on a stalled disk. It leaves them out only once the disk
    # counts as hung, which makes its member unreachable. Until then the removal must not rely on
    # the census.
    if not (situation.disk_stalled & situation.connected).isdisjoint(rest.nodes):
        text = f"{name} is not removed while {situation.describe_obstacles(rest)}"
        return working(text, Wait(reason=text))
    obstacle = _quorum_obstacle(rest, situation)
    if obstacle is not None and not member.leaving:
        return refused(f"without {name} no majority would work: {obstacle}")
    if obstacle is not None:
        return working(f"{name} is leaving; {obstacle}")
    if ahead := unchecked_clocks(situation.clocks_ms, situation.members, rest):
        behind = [node for node in situation.clocks_ms if node not in ahead]
        text = (
            f"the clock of {names_of(ahead)} is more than 15 minutes ahead of that of "
            f"{names_of(behind)}: without {name}, "
            "lifecycle rules and locks would go by the later time; set the clock that is wrong"
        )
        return working(text, Wait(reason=text)) if member.leaving else refused(text)
    rebuilding = [
        candidate.name
        for candidate in situation.candidates.values()
        if was_wiped(candidate.name, situation) and member_of(situation, candidate.name) is None
    ]
    # A wiped member is in no list until it is readmitted, so the checks above did not consider it.
    # This removal could then leave the data on a single disk.
    if rebuilding:
        text = (
            f"{rebuilding[0]} lost its disk and is being admitted again; {name} is removed after "
            f"that{IF_STUCK}"
        )
        return working(text, Wait(reason=text))
    if situation.leader == member.node:
        return _transfer_leadership(member, rest, situation)
    if not member.leaving:
        return _mark_as_leaving(member, rest, change.lost, situation)
    return _finish_removal(member, rest, change.lost, situation)


def _capacity_verdict(member: Member, rest: MemberList, situation: LeaderView) -> Verdict | None:
    """Return a verdict that blocks the removal, or None if ``rest`` can hold all the data."""
    replicas = situation.replicas
    name = member.name
    if not situation.is_placed:
        return None
    advice = "add a node first, or lower the count with `sos cluster set replicas`"
    if replicas is None:
        advice = "or add a node first"
    elif len(rest.members) < replicas:
        return refused(
            f"without {name} there would be {count_members(len(rest.members))}, and each blob "
            f"needs {replicas} replicas: {advice}"
        )
    if obstacle := _too_few_for_fragments(len(rest.members), situation):
        remaining = count_members(len(rest.members))
        return refused(f"without {name} there would be {remaining}, and {obstacle}")
    if (estimate := situation.census.room.get(NodeId(member.node))) is None:
        text = f"the replicas and the free space are counted before {name} leaves"
        return working(text, Wait(reason=text))
    needed_bytes, lacking_bytes = estimate
    if not lacking_bytes:
        return None
    return refused(
        f"without {name} there would be too little room: {needed_bytes / MIB:,.1f} MiB must be "
        f"copied, and {lacking_bytes / MIB:,.1f} MiB of that fit on no member; free disk space, "
        f"{advice}"
    )


def _too_few_for_fragments(members: int, situation: LeaderView) -> str | None:
    """Return why ``members`` members cannot hold the fragments of every blob, or None."""
    scheme = situation.erasure
    encoded = situation.census.encoded
    if scheme is not None and members < scheme.total:
        return (
            f"erasure {scheme} needs {scheme.total}: add a node first, or choose a smaller scheme "
            "or `off` with `sos cluster set erasure`"
        )
    if encoded is not None and members < encoded.fragments_max:
        return (
            f"some blobs still have {encoded.fragments_max} fragments: repeat this when "
            "`sos status` shows no blobs to convert"
        )
    return None


def _mark_as_leaving(member: Member, rest: MemberList, lost: int, situation: LeaderView) -> Verdict:
    """Decide whether ``member`` can be marked as leaving.

    A leaving member receives no new blobs, but still counts towards the size of the write quorum.
    With four members, every write then needs all three others. If one of them cannot accept blobs,
    the mark is delayed until the removal can follow at once.
    """
    name = member.name
    if _may_hold_unlisted_replicas(member, rest, situation):
        text = f"{name} is compared first: it may have blobs that others lack"
        return working(text, Wait(reason=text))
    verdict = _loss_verdict(member, lost, situation) or _removal_check_verdict(
        member, rest, situation
    )
    if verdict is not None:
        return verdict
    marked = situation.members.with_member(replace(member, leaving=True))
    staying = [NodeId(other.node) for other in rest.members]
    copying = [node for node in staying if _may_miss_blobs(node, situation)]
    has_complete_majority = len(staying) - len(copying) >= rest.blob_majority
    if situation.stops_writes(marked) and not has_complete_majority:
        text = (
            f"{name} leaves once more of the others hold every blob: writes would stop until "
            "then, because "
            f"{situation.describe_obstacles(rest)}"
        )
        etas = [situation.eta_s[node] for node in copying if node in situation.eta_s]
        return working(text, Wait(reason=text), eta_s=max(etas, default=None))
    step = ProposeList(members=marked, why=f"{name} is leaving")
    return working(f"{name} is to be marked as leaving", step)


def _removal_check_verdict(
    member: Member, rest: MemberList, situation: LeaderView
) -> Verdict | None:
    """Return a verdict while the removal check blocks the removal, or None once it has passed.

    ``member`` may hold replicas that the others have lost without noticing.
    """
    check = situation.removal_check
    staying = [NodeId(other.node) for other in rest.members]
    names = names_of(staying)
    if check.is_due:
        text = f"the replicas of {names} are verified before {member.name} leaves"
        return working(text, Wait(reason=text, members_to_check=frozenset(staying)))
    if check.unrepaired:
        text = (
            f"{names} repairs its corrupt replicas before {member.name} "
            f"leaves{obstacle_suffix(rest, situation)}"
        )
        return working(text, Wait(reason=text), {"bad copies": check.unrepaired})
    if check.read_mib is not None:
        text = (
            f"{names} reads all its replicas before {member.name} leaves: they will be the only "
            "ones"
        )
        return working(text, Wait(reason=text), {"MiB read": check.read_mib}, check.eta_s)
    if check.trouble is not None:
        return refused(
            f"{names} could not read all its replicas, and they would be the only ones "
            f"({check.trouble}): fix that, check "
            "that `sos scrub --now` finds nothing, then repeat this"
        )
    return None


def _may_miss_blobs(node: NodeId, situation: LeaderView) -> bool:
    """Return whether ``node`` may be missing a blob that a reachable member holds."""
    missing = situation.blobs_missing.get(node)
    misses_only_unreachable = missing is not None and missing <= (situation.census.unreachable or 0)
    return node not in situation.in_sync and not misses_only_unreachable


def _loss_verdict(member: Member, lost: int, situation: LeaderView) -> Verdict | None:
    """Return a verdict that blocks the removal if it would give up more than ``lost`` blobs.

    Two kinds of blob count: those that may be only on a broken disk of ``member``, and those that
    depend on ``member`` while it is unreachable.
    """
    node = NodeId(member.node)
    name = member.name
    census = situation.census
    if node in situation.disk_broken and census.lost is None:
        text = f"the blobs that only a missing or failed disk of {name} holds are being counted"
        return working(text, Wait(reason=text))
    unlisted = _blobs_on_broken_disk(node, situation)
    count = unlisted + census.held.get(node, 0)
    if not unlisted or count <= lost:
        return _sole_holder_verdict(member, lost, situation)
    advice = "mount the disk" if node in situation.connected else f"start {name} with the disk"
    if member.leaving:  # A leaving member is not compared, so its files would stay unlisted.
        advice += f", cancel the removal with `sos member add {name}={member.address}`"
    cause = "a disk went" if node in situation.disk_broken else "a disk may have gone"
    text = (
        f"{count} blobs may be only on {name}, where {cause} missing or failed: {advice}, and "
        f"repeat this; if the disk is lost for good, repeat this with `--lost {count}`"
    )
    return replace(refused(text), step=Wait(reason=text))


def _blobs_on_broken_disk(node: NodeId, situation: LeaderView) -> int:
    """Return how many blobs may exist only on a missing or failed disk of ``node``.

    The catalog lists no replica on such a disk, so every blob without a holder may be on it.

    If blobs are placed on only some members, the same applies to an unreachable member, because it
    may have reported a broken disk only to an earlier leader. Under full replication, the disk of
    one member does not explain a blob without a holder.
    """
    are_disks_unknown = situation.is_placed and node not in situation.connected
    return (situation.census.lost or 0) if are_disks_unknown or node in situation.disk_broken else 0


def _sole_holder_verdict(member: Member, lost: int, situation: LeaderView) -> Verdict | None:
    """Return a verdict if an unreachable ``member`` must stay because blobs depend on it.

    Return None if the member may be removed. While the census has no count of those blobs, this
    check blocks only a member that became unreachable recently and is not yet marked as leaving.
    """
    node = NodeId(member.node)
    name = member.name
    if node in situation.connected:
        return None
    away_s = situation.unreachable_s.get(node, 0.0)
    count = situation.census.held.get(node)
    if count is None:
        text = f"{name} cannot be reached: the blobs that only it holds are being counted"
        may_be_restarting = away_s < situation.away_s_min and not member.leaving
        return working(text, Wait(reason=text)) if may_be_restarting else None
    if count <= lost:
        return None
    others = [holder for holder, held in situation.census.held.items() if held and holder != node]
    candidate = candidate_of(situation, name)
    advice = "start it" + (", and its removal goes on" if member.leaving else "")
    if candidate is not None:  # The node runs under a new incarnation, and may have kept its blobs.
        advice = (
            f"add it again with `sos member add {name}={member.address}`, because it may have "
            "kept them"
        )
    depend = "depend on" if situation.may_have_fragments else "are only on"
    text = (
        f"{count} blobs {depend} {names_of([node, *others])}, which cannot be reached: {advice}; "
        f"if the disk of {name} is lost for good, repeat this with `--lost {count}`"
    )
    if away_s < (MEMBER_GONE_S if member.leaving else situation.away_s_min):
        return working(text, Wait(reason=text))
    return replace(refused(text), step=Wait(reason=text))


def _may_hold_unlisted_replicas(member: Member, rest: MemberList, situation: LeaderView) -> bool:
    """Return whether ``member`` needs an inventory comparison before it is marked as leaving.

    A leaving member is no longer compared, so a replica that the catalog does not record would be
    lost with it.
    """
    is_compared = member.node in situation.blobs_missing
    is_connected = member.node in situation.connected
    missing = [situation.blobs_missing.get(NodeId(node)) for node in rest.nodes]
    # No remaining member is known to hold every blob, for example under a new leader.
    is_rest_unverified = 0 not in missing and situation.in_sync.isdisjoint(rest.nodes)
    may_have_lost_blobs = bool(situation.census.lost) or member.node in situation.disk_broken
    others_may_lack_blobs = any(missing) or is_rest_unverified or may_have_lost_blobs
    return is_connected and not is_compared and others_may_lack_blobs


def _transfer_leadership(leader: Member, rest: MemberList, situation: LeaderView) -> Verdict:
    """Transfer leadership once another member has nearly caught up with the log.

    Writes are blocked during the transfer, so it must be short.
    """
    index_min = situation.commit_index - _NEAR_ENTRIES
    if any(situation.match_index.get(NodeId(node), -1) >= index_min for node in rest.voters):
        return working(
            f"{leader.name} is the leader and transfers leadership first",
            TransferLeadership(why=f"{leader.name} is removed"),
        )
    text = (
        f"{leader.name} is the leader and transfers leadership once another member has caught up "
        "in the log"
    )
    return working(text, Wait(reason=text))


def _finish_removal(member: Member, rest: MemberList, lost: int, situation: LeaderView) -> Verdict:
    """Remove a leaving member once the census finds that no blob depends on it.

    Blobs written after the census never counted on the leaving member. A member that merely
    restarts is waited for. Blobs are given up only with the operator's consent (``lost``).
    """
    # Other members may have been removed since the mark.
    if (
        len(rest.members) == 1
        and (check_verdict := _removal_check_verdict(member, rest, situation)) is not None
    ):
        return check_verdict
    if (loss_verdict := _loss_verdict(member, lost, situation)) is not None:
        return loss_verdict
    node = NodeId(member.node)
    name = member.name
    text = f"the other members get the replicas of {name}"
    wait = Wait(reason=f"{name} is leaving; its blobs need enough replicas elsewhere first")
    if node not in situation.census.departures:
        return working(text, wait)
    # ``short`` blobs can still be restored from a reachable member, and ``stranded`` blobs cannot.
    short, stranded = situation.census.departures[node]
    given_up = stranded + _blobs_on_broken_disk(node, situation)
    if not short and given_up <= lost:
        loss = f", and with it {given_up} blobs that only it had" if given_up else ""
        text = f"{name} is to be removed{loss}"
        return working(text, ProposeList(members=rest, why=text))
    if stranded and not short and node in situation.connected:
        text = (
            f"{name} holds fragments of {stranded} blobs that have too few others to be read: "
            "bring back the members and disks that are missing, and the removal goes on; if they "
            f"are lost for good, repeat this with `--lost {given_up}`"
        )
        verdict = refused(text) if situation.census.lost else working(text)
        return replace(verdict, step=Wait(reason=text))
    repair = situation.progress
    obstacle = obstacle_suffix(rest, situation)
    if repair is not None and repair.phase != "repair":
        repair = None
    if repair is not None and repair.last_error:
        obstacle = obstacle or f", but {repair.last_error}"
    eta_s = max(situation.eta_s.values(), default=None) if repair is None else repair.eta_s
    label = "blobs left" if situation.is_placed else "blobs owed"
    return working(text + obstacle, wait, {label: short + stranded}, eta_s)


def _quorum_obstacle(rest: MemberList, situation: LeaderView) -> str | None:
    """Return why ``rest`` could not commit or would lose the write quorum, or None if it works."""
    if situation.can_commit(rest) and not situation.stops_writes(rest):
        return None
    if not situation.can_commit(rest) and rest.voters != rest.nodes:
        return situation.describe_voters(rest)
    if situation.can_commit(rest) and situation.replicas is not None:
        quorum = write_quorum(rest.members, situation.replicas)
        return f"{situation.describe_obstacles(rest)}, and a write needs {count_members(quorum)}"
    return (
        f"{situation.describe_obstacles(rest)}, and {rest.blob_majority} of {len(rest.members)} "
        "are needed"
    )


def _two_voters_suffix(situation: LeaderView) -> str:
    members = situation.members
    if len(members.voters) != 2:
        return ""
    noun = "members" if members.voters == members.nodes else "voters"
    return f". Two {noun} are left: if either fails, nothing is read or written any more"

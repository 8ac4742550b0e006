"""The rules for the placement policy, and for the rebalancing pass that follows it. Pure."""

from copy import replace

from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.view import (
    CatalogView,
    Decision,
    DeleteRow,
    LowerEncodableSize,
    PutRow,
    SetReplicaMode,
)
from sos.catalog.schema.commands import Position
from sos.catalog.schema.replicas.erasure import SetErasure, SetErasureAge
from sos.catalog.schema.replicas.placement import (
    FULL_REPLICATION,
    NodeCapacity,
    NodePlacement,
    PlacementPolicy,
    RecordCapacities,
    RecordRebalance,
    RetirementRecord,
    SetAwayTime,
    SetNodeOut,
    SetReplicas,
    SetRetiring,
)
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.tables import PLACEMENT, REBALANCE_PASS, RETIREMENTS


def placement_policy(view: CatalogView) -> PlacementPolicy:
    """Return the cluster's placement policy."""
    return view.get(PLACEMENT, None) or FULL_REPLICATION


@rule_for(SetReplicas)
def decide_set_replicas(view: CatalogView, command: SetReplicas, position: Position) -> Decision:
    """Set the number of replicas, unless it exceeds the number of non-leaving members."""
    policy = placement_policy(view)
    replicas = command.replicas
    if replicas == policy.replicas:
        return Decision(Done(existed=False))
    if replicas is not None and replicas > sum(not member.leaving for member in view.members()):
        return Decision(Rejection.MEMBERS_TOO_FEW)
    policy = _revised(view, replace(policy, replicas=replicas), command.nodes)
    mode = SetReplicaMode(is_partial=replicas is not None)
    return Decision(Done(), [PutRow(PLACEMENT, None, policy), mode])


@rule_for(SetErasure)
def decide_set_erasure(view: CatalogView, command: SetErasure, position: Position) -> Decision:
    """Set the scheme, unless it has more fragments than there are non-leaving members."""
    policy = placement_policy(view)
    scheme = command.scheme
    size = LowerEncodableSize(command.min_bytes)
    if scheme == policy.erasure:
        return Decision(Done(existed=False), [size])
    if scheme is not None and scheme.total > sum(not member.leaving for member in view.members()):
        return Decision(Rejection.MEMBERS_TOO_FEW)
    policy = _revised(view, replace(policy, erasure=scheme, may_have_fragments=True), command.nodes)
    return Decision(Done(), [PutRow(PLACEMENT, None, policy), size])


def _revised(
    view: CatalogView, policy: PlacementPolicy, reports: tuple[NodeCapacity, ...]
) -> PlacementPolicy:
    nodes = _with_capacities(view, policy, reports) if policy.is_placed else ()
    return replace(policy, nodes=nodes, revision=policy.revision + 1)


@rule_for(SetErasureAge)
def decide_set_erasure_age(
    view: CatalogView, command: SetErasureAge, position: Position
) -> Decision:
    """Set the age at which a blob is encoded."""
    policy = placement_policy(view)
    changed = replace(policy, erasure_after_s=command.after_s, is_age_explicit=command.is_explicit)
    if changed == policy:
        return Decision(Done(existed=False))
    return _store(changed)


@rule_for(SetAwayTime)
def decide_set_away_time(view: CatalogView, command: SetAwayTime, position: Position) -> Decision:
    """Set how long a member may be unreachable before repair replaces its replicas."""
    policy = placement_policy(view)
    if command.away_s == policy.away_s:
        return Decision(Done(existed=False))
    return _store(replace(policy, away_s=command.away_s))


@rule_for(RecordCapacities)
def decide_record_capacities(
    view: CatalogView, command: RecordCapacities, position: Position
) -> Decision:
    """Record zones and weights, and delete the entries of former members."""
    policy = placement_policy(view)
    nodes = _with_capacities(view, policy, command.nodes)
    if not policy.is_placed or set(nodes) <= set(policy.nodes):
        return Decision(Done(existed=False))
    return _store(replace(policy, nodes=nodes, revision=policy.revision + 1))


@rule_for(SetNodeOut)
def decide_set_node_out(view: CatalogView, command: SetNodeOut, position: Position) -> Decision:
    """Mark a member as out, or as back in service.

    Only a return raises the policy's revision, which starts a rebalancing pass. Repair handles the
    replicas of a member that goes out.
    """
    policy = placement_policy(view)
    entry = policy.node(command.name)
    is_member = any(member.name == command.name for member in view.members())
    if not policy.is_placed or not is_member or entry.is_out == command.is_out:
        return Decision(Done(existed=False))
    entries = {node.name: node for node in policy.nodes}
    entries[entry.name] = replace(entry, is_out=command.is_out)
    nodes = tuple(entries[name] for name in sorted(entries))
    return _store(replace(policy, nodes=nodes, revision=policy.revision + (not command.is_out)))


@rule_for(SetRetiring)
def decide_set_retiring(view: CatalogView, command: SetRetiring, position: Position) -> Decision:
    node = command.node
    if command.is_retiring == (view.get(RETIREMENTS, node) is not None):
        return Decision(Done(existed=False))
    if command.is_retiring:
        return Decision(Done(), [PutRow(RETIREMENTS, node, RetirementRecord(node=node))])
    return Decision(Done(), [DeleteRow(RETIREMENTS, node)])


def _with_capacities(
    view: CatalogView, policy: PlacementPolicy, reports: tuple[NodeCapacity, ...]
) -> tuple[NodePlacement, ...]:
    """Return the entries of the current members, updated from ``reports``."""
    entries = {node.name: node for node in policy.nodes}
    for report in reports:
        entry = policy.node(report.name)
        entries[report.name] = replace(entry, zone=report.zone, weight=report.capacity_bytes)
    names = {member.name for member in view.members()}
    return tuple(entries[name] for name in sorted(entries) if name in names)


def _store(policy: PlacementPolicy) -> Decision:
    return Decision(Done(), [PutRow(PLACEMENT, None, policy)])


@rule_for(RecordRebalance)
def decide_record_rebalance(
    view: CatalogView, command: RecordRebalance, position: Position
) -> Decision:
    """Store the progress of the rebalancing pass, unless the stored pass is for a newer placement.

    A delayed command from a deposed leader may move the position back, which only repeats some
    work.
    """
    stored = view.get(REBALANCE_PASS, None)
    if stored is not None and (stored == command.state or not command.state.covers(stored)):
        return Decision(Done(existed=False))
    return Decision(Done(), [PutRow(REBALANCE_PASS, None, command.state)])

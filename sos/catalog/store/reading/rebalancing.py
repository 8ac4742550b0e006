"""Reads the state of the rebalancing pass."""

from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.replicas.placement import PlacementPolicy, RebalancePass
from sos.catalog.schema.tables import REBALANCE_PASS
from sos.catalog.store.reading.views import View


def has_passes(policy: PlacementPolicy) -> bool:
    """Return whether replicas or fragments have specific targets, and so need rebalancing."""
    return policy.replicas is not None or policy.erasure is not None


def current_pass(view: View) -> RebalancePass:
    """Return the pass for the current placement, which is at its start if none is stored."""
    replicas = (view.member_replicas(member.node) for member in view.members())
    joined_index = max(
        (counters.since_index for counters in replicas if counters is not None), default=0
    )
    due = RebalancePass(revision=placement_policy(view).revision, joined_index=joined_index)
    stored = view.get(REBALANCE_PASS, None)
    if stored is None:
        return due
    if stored.covers(due):
        return stored
    # The newest member may have been removed since, and the new pass must cover the stored one.
    return RebalancePass(revision=due.revision, joined_index=max(joined_index, stored.joined_index))

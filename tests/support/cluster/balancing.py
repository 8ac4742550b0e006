"""Reads from a node's catalog where the replicas are, while the replica count is a number."""

from collections import Counter

from sos.catalog.placement import Placement
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.store.reading.rebalancing import current_pass
from tests.support.cluster.objects import catalog_view, referenced_blobs, until
from tests.support.cluster.operator import post


def set_replicas(node, count):
    response = post(node, "/cluster/replicas", replicas=count, confirm=True)
    assert response.status == 200, response
    until(lambda: _policy(node).replicas == count or None, "the node has the new count", 30)


def set_repair_after(node, seconds):
    response = post(node, "/cluster/repair-after", repair_after_s=seconds)
    assert response.status == 200, response


def replicas_by_name(node):
    """Return the number of listed replicas of each member."""
    with catalog_view(node) as view:
        sets, members = list(view.holder_sets()), view.members()
    return Counter(
        {one.name: sum(s.blob_count for s in sets if one.node in s.holders) for one in members}
    )


def _policy(node):
    with catalog_view(node) as view:
        return placement_policy(view)


def has_weights(node):
    """Return whether each member's capacity is recorded. Until then, targets may change."""
    with catalog_view(node) as view:
        return all(placement_policy(view).node(one.name).weight for one in view.members())


def is_out(node, name):
    return _policy(node).node(name).is_out


def is_repaired(node):
    """Return whether each blob has the replica count on members that are not out or leaving."""
    with catalog_view(node) as view:
        policy = placement_policy(view)
        counted = set(Placement(policy, view.members()).eligible)
        return all(len(counted & {*one.holders}) == policy.replicas for one in view.holder_sets())


def is_balanced(node):
    """Return whether the pass has ended, and exactly the targets of each blob hold it."""
    with catalog_view(node) as view:
        if current_pass(view).after is not None:
            return False
        placement = Placement(placement_policy(view), view.members())
        members = {member.node for member in view.members()}
    return all(
        members.intersection(record.holders) == set(placement.targets(record.blob))
        for record in referenced_blobs(node)
    )

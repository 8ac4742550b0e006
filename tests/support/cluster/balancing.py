"""Reads from a node's catalog where the replicas are, while the replica count is a number."""

from __future__ import annotations

from collections import Counter

from sos.catalog.placement import Placement
from sos.catalog.rules.placement import placement_policy
from sos.catalog.schema.holder_sets import summarize
from sos.catalog.store.rebalancing import current_pass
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
        summary = summarize(view.holder_sets(), {member.node for member in view.members()})
    return Counter({node.partition("@")[0]: total.count for node, total in summary.by_node.items()})


def _policy(node):
    with catalog_view(node) as view:
        return placement_policy(view)


def is_out(node, name):
    return _policy(node).node(name).is_out


def is_repaired(node):
    """Return whether each blob has the replica count on members that are not out or leaving."""
    with catalog_view(node) as view:
        policy = placement_policy(view)
        if not view.has_holder_index():
            return False
        counted = set(Placement(policy, view.members()).eligible)
        return summarize(view.holder_sets(), counted).by_replicas.keys() <= {policy.replicas}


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

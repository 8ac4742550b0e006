"""What the replication settings say that a write survives from its acknowledgement on."""

import asyncio
from unittest.mock import AsyncMock, MagicMock

import pytest

from sos.admin.stores import replication
from sos.catalog.schema.model import Member
from sos.catalog.schema.replicas.placement import PlacementPolicy
from sos.shared.redundancy import Scheme


def settings_of_five_nodes(monkeypatch, policy):
    """Replicas are acknowledged by three nodes, and so survive the loss of two."""
    member = MagicMock(passes_barrier=AsyncMock(return_value=True))
    view = member.store.view().__enter__()
    view.members.return_value = [Member(node=f"n{n}@{n:016x}", address="") for n in range(5)]
    view.counters().blob_bytes = 0
    monkeypatch.setattr(replication, "placement_policy", lambda _: policy)
    monkeypatch.setattr(replication, "leader_rows", lambda _: ())
    return replication.ReplicationSettings(member)


@pytest.mark.parametrize(
    ("policy", "losses"),
    [
        (PlacementPolicy(erasure=Scheme(4, 1)), 1),
        (PlacementPolicy(erasure=Scheme(2, 3)), 2),
        (PlacementPolicy(erasure=Scheme(4, 1), erasure_after_s=60), 2),
    ],
    ids=["little-parity", "much-parity", "chosen-age"],
)
def test_parity_limits_only_writes_that_are_encoded_on_arrival(monkeypatch, policy, losses):
    settings = settings_of_five_nodes(monkeypatch, policy)

    assert asyncio.run(settings.show()).survives_at_once == losses


def test_preview_of_a_scheme_includes_encoding_on_arrival(monkeypatch):
    settings = settings_of_five_nodes(monkeypatch, PlacementPolicy())

    change = asyncio.run(settings.set_erasure(Scheme(4, 1), may_lower=False, is_dry_run=True))

    assert (change.before.survives_at_once, change.after.survives_at_once) == (2, 1)
    assert change.after.encodes_on_arrival

"""The address that a node advertises."""

import pytest

from sos.cluster.membership.own_address import OwnAddress
from sos.config.loader import load

OLD, NEW, NAME = "10.0.0.3:7000", "10.0.9.3:7000", "host3:7000"


def _own(seed: str, listen: str) -> OwnAddress:
    flags = {"data": "/tmp/x", "name": "n3", "seeds": f"n3={seed}", "listen": listen}
    return OwnAddress(load(flags, environment={}, cores=2).node)


@pytest.mark.parametrize(
    ("seed", "listen", "listed", "expected"),
    [
        (OLD, NEW, NEW, NEW),  # moved: the command line still has the seed list of the first day
        (NAME, OLD, NAME, NAME),  # One machine with two names: the listed one wins.
        (OLD, "0.0.0.0:7000", OLD, OLD),
        (OLD, NEW, "10.0.0.8:7000", NEW),  # The listed address belongs to another machine.
        (OLD, "0.0.0.0:7000", NEW, OLD),
    ],
)
def test_empty_node_adopts_only_a_configured_address(
    seed: str, listen: str, listed: str, expected: str
) -> None:
    own = _own(seed, listen)
    own.compare(listed, is_member=False, is_alone=False)
    assert own.node == expected


def test_a_member_follows_its_move() -> None:
    """`sos member move` may precede the restart at the new address."""
    own = _own(OLD, OLD)
    own.compare(OLD, is_member=True, is_alone=True)
    own.compare(NEW, is_member=True, is_alone=True)
    assert own.node == NEW


def test_member_announces_its_actual_address() -> None:
    """If only the list or only the node has moved, the peers could not find the node again."""
    own = _own(OLD, OLD)
    own.compare(OLD, is_member=True, is_alone=False)
    assert own.started_at(OLD) == OLD
    own.compare(NEW, is_member=True, is_alone=False)
    assert (own.node, own.started_at(NEW)) == (NEW, OLD)
    assert _own(NAME, OLD).started_at(NAME) == NAME  # One machine with two names.
    # With a wildcard address, the list wins.
    assert _own(OLD, "0.0.0.0:7000").started_at(NEW) == NEW


def test_wildcard_listener_adopts_the_listed_address() -> None:
    """The seed list may be outdated, so the list wins, unless the node is the only member."""
    own = _own(OLD, "0.0.0.0:7000")
    own.compare(NEW, is_member=True, is_alone=True)
    assert (own.node, own.blob) == (OLD, "10.0.0.3:7001")
    own.compare(NEW, is_member=True, is_alone=False)
    assert (own.node, own.blob) == (NEW, "10.0.9.3:7001")

"""Where a node says that it is reached (protocols.md 1.6, 3.1)."""

from __future__ import annotations

import pytest

from sos.cluster.membership.own_address import OwnAddress
from sos.config.loader import load

OLD, NEW, NAME = "10.0.0.3:7000", "10.0.9.3:7000", "host3:7000"


def _own(seed: str, listen: str) -> OwnAddress:
    flags = {"data": "/tmp/x", "name": "n3", "seeds": f"n3={seed}", "listen": listen}
    return OwnAddress(load(flags, environment={}, cores=2).node)


@pytest.mark.parametrize(
    ("seed", "listen", "listed", "told"),
    [
        (OLD, NEW, NEW, NEW),  # moved: the command line still has the seed list of the first day
        (NAME, OLD, NAME, NAME),  # two ways to name one machine: as the others know it
        (OLD, "0.0.0.0:7000", OLD, OLD),
        (OLD, NEW, "10.0.0.8:7000", NEW),  # another machine's
        (OLD, "0.0.0.0:7000", NEW, OLD),
    ],
)
def test_an_empty_node_is_told_apart_by_its_command_line(
    seed: str, listen: str, listed: str, told: str
) -> None:
    own = _own(seed, listen)
    own.compare(listed, is_member=False, is_alone=False)
    assert own.node == told


def test_a_member_follows_its_move() -> None:
    """`sos member move` may come before the start at the new address."""
    own = _own(OLD, OLD)
    own.compare(OLD, is_member=True, is_alone=True)
    own.compare(NEW, is_member=True, is_alone=True)
    assert own.node == NEW


def test_a_member_says_where_it_really_is() -> None:
    """Moved in the list alone, or started elsewhere without a word: the others would not find it again."""
    own = _own(OLD, OLD)
    own.compare(OLD, is_member=True, is_alone=False)
    assert own.started_at(OLD) == OLD
    own.compare(NEW, is_member=True, is_alone=False)
    assert (own.node, own.started_at(NEW)) == (NEW, OLD)
    assert _own(NAME, OLD).started_at(NAME) == NAME  # two ways to name one machine
    assert _own(OLD, "0.0.0.0:7000").started_at(NEW) == NEW  # the others know best


def test_who_listens_everywhere_follows_the_others() -> None:
    """Its seed list may be older than its address; alone it is the only one to know."""
    own = _own(OLD, "0.0.0.0:7000")
    own.compare(NEW, is_member=True, is_alone=True)
    assert (own.node, own.blob) == (OLD, "10.0.0.3:7001")
    own.compare(NEW, is_member=True, is_alone=False)
    assert (own.node, own.blob) == (NEW, "10.0.9.3:7001")

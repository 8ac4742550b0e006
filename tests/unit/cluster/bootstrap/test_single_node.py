"""The safeguards for a node whose command line names no other node."""

import pytest

from sos.catalog.schema.model import Member
from sos.cluster.bootstrap import single_node
from sos.config.loader import load
from sos.raft.member_list import MemberList

KEY = {"SOS_CLUSTER_KEY": "k" * 32}
OWN = {"listen": "10.0.0.1:7000"}


@pytest.mark.parametrize(
    ("flags", "environment", "listen_duration_s"),
    [
        ({}, {}, 0.0),  # Without a cluster key, the node never had peers.
        (OWN, KEY, 3.0),
        ({"seeds": "n1=10.0.0.1:7000"}, KEY, 3.0),
    ],
)
def test_a_node_that_may_have_had_peers_listens_first(
    flags: dict[str, str], environment: dict[str, str], listen_duration_s: float
) -> None:
    config = load({"data": "/tmp/x", "name": "n1", **flags}, environment=environment, cores=2)
    assert single_node.listen_duration_s(config) == listen_duration_s


@pytest.mark.parametrize(
    ("flags", "names", "expected"),
    [
        ({"seeds": "n1=10.0.0.1:7000"}, "n1 n2 n3", "--join 10.0.0.2:7000,10.0.0.3:7000 --listen"),
        ({"seeds": "n1=10.0.0.1:7000"}, "n1", ""),
        (OWN, "n1 n2", "--join 10.0.0.2:7000 --listen"),
        # The suggestion uses the listed address instead of the loopback default.
        ({}, "n1 n2", "--join 10.0.0.2:7000 --listen 10.0.0.1:7000"),
        ({"join": "10.0.0.2:7000", **OWN}, "n1 n2", ""),
        ({"seeds": "n1=10.0.0.1:7000,n2=10.0.0.2:7000"}, "n1 n2", ""),
    ],
)
def test_a_command_line_that_could_form_a_new_cluster_gets_a_warning(
    flags: dict[str, str], names: str, expected: str
) -> None:
    config = load({"data": "/tmp/x", "name": "n1", **flags}, environment=KEY, cores=2)
    members = tuple(
        Member(node=f"{name}@{'0' * 16}", address=f"10.0.0.{name[1:]}:7000", blob_address="")
        for name in names.split()
    )
    warnings = single_node.warnings(config.node, MemberList(members=members))
    assert bool(warnings) == bool(expected)
    assert expected in "".join(warnings)

"""A script registers an issuer as soon as a new cluster has formed."""

import json
from contextlib import closing

import pytest

from sos.admin.authentication import Caller, Credential
from sos.admin.stores.identities import Identities
from tests.support.node_sim.cluster import Cluster


async def register_issuer(machine, shown):
    identities = Identities(
        machine.member, machine.core.access_keys(), None, clock=machine.clock, ids=machine.ids
    )
    root = Caller(credential=Credential.ROOT_KEY, proof=None, secret="")
    url = f"https://{machine.name}.test"
    for name, arguments in (
        ("CreateOpenIDConnectProvider", {"Url": url, "ClientIDList": ["sos"]}),
        ("GetOpenIDConnectProvider", {"OpenIDConnectProviderArn": url}),
    ):
        step = identities.step(name, arguments, {}, "")
        reply = await identities.run("root", [step], root, client="", notices=[])
    shown += json.loads(reply.body)["results"]


@pytest.mark.parametrize(("nodes", "name"), [(1, "n1"), (3, "n1"), (3, "n3")])
def test_first_issuer_of_a_new_cluster_chooses_its_scopes(nodes, name):
    with closing(Cluster(seed=0, nodes=nodes)) as cluster:
        cluster.start()
        machine = cluster.machines[name]
        deadline_s = cluster.world.now + 60
        while machine.member is None:
            assert cluster.world.now < deadline_s
            cluster.world.run_for(0.001)
        shown = []
        loop = machine.core.loop
        loop.call_soon(lambda: loop.create_task(register_issuer(machine, shown)))
        cluster.world.wait_for(lambda: bool(shown), 30)
        assert [issuer["ChoosesScopes"] for issuer in shown] == [True]

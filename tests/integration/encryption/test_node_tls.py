"""When a cluster requires TLS between nodes, and what `--node-tls off` does before and after."""

from tests.support.cluster import operator
from tests.support.cluster.node_tls import exit_of, tls_of, wait_required
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import metric

OFF = {"SOS_NODE_TLS": "off"}


def test_seed_opts_out_until_it_restarts_with_tls_and_cannot_opt_out_again(tmp_path):
    with Cluster(tmp_path) as cluster:
        first, second, last = cluster.nodes
        last.environment |= OFF
        cluster.start()
        cluster.wait(lambda: tls_of(first)["waiting_for"] == ["n3"], "n3 has opted out")
        cluster.wait(lambda: tls_of(first)["state"] == "off", "the state is off")
        assert "node TLS is off on n3" in operator.run(first, "status").stdout
        assert "note: node TLS is off on n3" in operator.run(first, "doctor").stdout
        assert metric(first, "sos_node_tls_required") == 0
        rotation = ("cluster", "rotate-key", "--new-key-file", str(tmp_path / "new"))
        assert "needs a cluster that requires TLS" in operator.refusal(first, *rotation)

        assert cluster.stop_node(last) == 0
        cluster.wait(lambda: tls_of(first)["state"] == "optional", "n3 is down")
        assert tls_of(first)["waiting_for"] == ["n3"]
        last.environment.clear()
        cluster.start_node(last)
        wait_required(cluster)

        assert metric(first, "sos_node_tls_required") == 1
        for command in ("status", "doctor"):
            assert "node TLS is on" in operator.run(first, command).stdout
        assert cluster.stop_node(second) == 0
        for node in (second, cluster.new_node("n4", join=[first])):
            node.environment |= OFF
            assert exit_of(cluster, node) == 2
            assert "this cluster requires TLS" in node.log_path.read_text()

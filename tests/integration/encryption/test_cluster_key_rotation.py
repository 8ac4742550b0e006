"""`sos cluster rotate-key` on real nodes."""

import pytest

from tests.support.cluster import operator
from tests.support.cluster.access_keys import run
from tests.support.cluster.membership import Load, join
from tests.support.cluster.node_tls import exit_of, restart, tls_of, wait_required
from tests.support.cluster.nodes import CLUSTER_KEY, Cluster
from tests.support.cluster.objects import check_all, make_bucket

NEW_KEY = "the-new-cluster-key-of-this-test"


def rotation(path, *flags):
    return ("cluster", "rotate-key", "--new-key-file", str(path), *flags)


def files_with(key, directory):
    files = (path for path in directory.rglob("*") if path.is_file())
    return {path.name for path in files if key.encode() in path.read_bytes()}


@pytest.mark.long
def test_rotation_under_load_fails_no_write_and_locks_out_the_old_key(tmp_path):
    with Cluster(tmp_path / "cluster") as cluster:
        cluster.start()
        first, second, _ = cluster.nodes
        make_bucket(first)
        wait_required(cluster)
        with Load(cluster.nodes) as load:
            for name in ("between", "new"):
                assert operator.run_json(first, *rotation(tmp_path / name))["state"] == "done"
            count = len(load.stored)
            cluster.wait(lambda: len(load.stored) > count + 6, "writes continue")
        assert (load.failures, load.retries) == ([], 0)
        key = (tmp_path / "new").read_text().strip()
        assert (tmp_path / "new").stat().st_mode & 0o777 == 0o600
        assert files_with(key, cluster.directory) == {"node-tls"}
        assert operator.run_json(second, *rotation(tmp_path / "new"))["state"] == "done"

        restart(cluster, second)  # Its settings still have the first key.
        assert "node_tls.key.outdated" in second.log_path.read_text()
        cluster.wait(lambda: len(tls_of(second)["outdated_key"]) == 3, "all members have reported")
        assert "former cluster key: n1, n2, n3" in operator.run(second, "doctor").stdout

        outsider = cluster.new_node("n9", join=[first])
        assert exit_of(cluster, outsider) == 2
        assert "the cluster key of this node differs" in outsider.log_path.read_text()
        cluster.nodes.remove(outsider)

        cluster.variables["SOS_CLUSTER_KEY"] = key
        restart(cluster, second)
        assert files_with(key, second.data) == set()
        join(cluster, "n4")
        check_all(cluster, load.stored)
        assert run(first, "key rotate-root", SOS_CLUSTER_KEY=CLUSTER_KEY).exit_code == 1
        assert run(first, "key rotate-root", SOS_CLUSTER_KEY=key).exit_code == 0


def test_rotation_needs_every_member_and_survives_the_command_and_the_leader(tmp_path):
    (path := tmp_path / "new").write_text(NEW_KEY)
    with Cluster(tmp_path / "cluster", environment={"SOS_MASTER_KEY": "ab" * 32}) as cluster:
        cluster.start()
        wait_required(cluster)
        leader = cluster.leader()
        asked, other = (node for node in cluster.nodes if node is not leader)
        make_bucket(asked)
        assert cluster.stop_node(other) == 0
        assert f"these are down: {other.name}" in operator.refusal(asked, *rotation(path))
        cluster.start_node(other)
        cluster.wait_ready()
        cluster.wait_in_sync()

        with Load([asked, other], is_patient=True) as load:
            assert "has not ended" in operator.refusal(asked, *rotation(path, "--timeout", "0"))
            leader.kill()
            cluster.wait(
                lambda: tls_of(asked)["waiting_for"] == [leader.name], "only the killed node lags"
            )
            cluster.wait_ready([asked])
            assert "rotation of the cluster key is running" in operator.run(asked, "doctor").stdout
            assert "another key" in operator.refusal(asked, *rotation(tmp_path / "other"))
            cluster.start_node(leader)
            assert operator.run_json(other, *rotation(path))["state"] == "done"

        assert load.failures == []
        for node in cluster.nodes:
            node.kill()
        assert files_with(NEW_KEY, cluster.directory) == set()
        cluster.start()
        check_all(cluster, load.stored)


def test_key_file_of_the_last_rotation_is_reported_as_no_change(tmp_path):
    with Cluster(tmp_path / "cluster", count=1) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        wait_required(cluster)

        first, second = (operator.run(node, *rotation(tmp_path / "new")) for _ in range(2))

    assert (first.exit_code, second.exit_code) == (0, 0)
    assert "changed nothing" not in first.stderr
    assert "changed nothing" in second.stderr


@pytest.mark.parametrize(
    "content",
    ["", "short", "two lines of a key\nthat is long enough", "k" * 4096 + "\nmore"],
    ids=["empty", "short", "two lines", "long"],
)
def test_malformed_key_is_refused_before_any_request(tmp_path, content):
    (path := tmp_path / "new").write_text(content)
    (node,) = Cluster(tmp_path, count=1).nodes

    done = operator.run(node, *rotation(path))

    assert done.exit_code == 2
    assert "--new-key-file" in done.stderr

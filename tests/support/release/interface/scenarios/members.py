"""The settings, the key and the members of a cluster with zones."""

from tests.support.cluster.nodes import Cluster
from tests.support.release.interface.admin_port import sealed
from tests.support.release.interface.observer import WAIT_S, Operator

NEW_CLUSTER_KEY = bytes(range(32)).hex()


def run(observer):
    with Cluster(observer.directory, environment={"SOS_MEMBERSHIP_ADMIT": "manual"}) as cluster:
        for node in cluster.nodes:
            node.flags += ["--zone", f"zone-{node.name}"]
        cluster.start(ready_s=WAIT_S)
        cluster.wait_in_sync()
        admin = Operator(observer, cluster, cluster.leader())
        _members(admin)
        _settings(admin)
        _cluster_key(admin)


def _start_waiting_node(admin, name):
    node = admin.cluster.new_node(name, join=[admin.node])
    admin.cluster.start_node(node)
    admin.status_field("waiting_nodes", lambda rows: any(row["name"] == name for row in rows))
    return node


def _members(admin):
    patience = f"--wait={WAIT_S}"
    fourth = _start_waiting_node(admin, "n4")
    admin.json("member add", f"n4={fourth.host}:{fourth.node_port}", "--role=storage", patience)
    admin.json("member promote", "n4", patience)
    admin.json("member demote", "n4")
    admin.run("member move", "n4", f"localhost:{fourth.node_port}")
    fifth = _start_waiting_node(admin, "n5")
    admin.cluster.stop_node(fourth, deadline_s=WAIT_S)
    admin.run("member replace", "n4", f"n5={fifth.host}:{fifth.node_port}", patience)
    admin.cluster.stop_node(fifth, deadline_s=WAIT_S)
    admin.run("member remove", "n5")
    # The addition of a node that does not run stays in progress.
    absent = {"action": "add", "name": "n6", "address": f"{fifth.host}:{fifth.node_port}"}
    admin.call_until("POST /member", lambda reply: reply["state"] == "working", **absent)


def _settings(admin):
    admin.json("cluster raise-level", "--yes")
    admin.call("POST /cluster/raise-level")
    for replicas in ("all", 3):  # The replies have either a string or a number.
        admin.json("cluster set replicas", replicas, "--yes")
        admin.call("POST /cluster/replicas", replicas=replicas, confirm=True)
        admin.json("cluster show")
        admin.call("GET /cluster/settings")
    admin.json("cluster set repair-after", "1h")
    admin.call("POST /cluster/repair-after", repair_after_s=7200)
    admin.json("cluster set erasure-after", "2s")
    admin.call("POST /cluster/erasure-after", erasure_after_s=1)
    admin.call("POST /cluster/erasure", erasure="2+1", dry_run=True)
    admin.json("cluster set erasure", "2+1", "--yes")
    admin.s3.create_bucket(Bucket="coded")
    admin.s3.put_object(Bucket="coded", Key="large", Body=bytes(1 << 20))
    admin.status_field("replication", _is_complete)
    admin.status_field("tolerance", _is_complete)
    admin.metrics("sos_encoded_", "blobs", "bytes")
    admin.metrics("sos_blobs_", "to_encode", "to_convert", "short_of_zones", "at_risk")


def _is_complete(figures):
    return figures and all(figures[name] is not None for name in figures.keys() - {"progress"})


def _cluster_key(admin):
    admin.status_field("node_tls", lambda tls: tls["state"] == "required")
    file = admin.observer.file("cluster-key", NEW_CLUSTER_KEY)
    admin.json("cluster rotate-key", "--new-key-file", file, f"--timeout={WAIT_S}")
    admin.call("POST /cluster/rotate-key", sealed_key=sealed(NEW_CLUSTER_KEY))
    admin.status_field("node_tls", lambda tls: tls["outdated_key"] and not tls["key_rotation"])

"""Three nodes, from formation to the loss of the majority and a recovery."""

import json

from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.operator import error_code
from tests.support.release.interface.admin_port import exchange, request, signed_request
from tests.support.release.interface.facts import shape
from tests.support.release.interface.observer import BLOB, WAIT_S, Operator, json_lines

OPEN_PATHS = ("/healthz", "/readyz", "/status", "/metrics", "/scrub", "/challenge", "/unknown")
SIGNED_ROUTES = (
    ("GET /accounts", {}),
    ("POST /accounts", {"name": "signed"}),
    ("GET /keys", {}),
    ("POST /keys", {}),
    ("POST /keys", {"unknown": 1}),
    ("POST /keys/rotate", {"access_key": "UNKNOWN"}),
    ("POST /keys/revoke", {"access_key": "UNKNOWN"}),
    ("POST /keys/rotate-root", {"unknown": 1}),
    ("DELETE /keys", {}),
    ("GET /damaged", {}),
    ("POST /scrub", {}),
    ("POST /member", {}),
    ("POST /member", {"action": "remove", "name": "unknown"}),
)
_TOKEN = "the-admin-token-of-this-scenario"


def run(observer):
    with Cluster(observer.directory, environment={"SOS_ADMIN_TOKEN": _TOKEN}) as cluster:
        _form(Operator(observer, cluster, cluster.nodes[0]))
        leader = Operator(observer, cluster, cluster.leader())
        follower, last = (node for node in cluster.nodes if node is not leader.node)
        leader.s3.create_bucket(Bucket="pinned")
        leader.s3.put_object(Bucket="pinned", Key="blob", Body=BLOB)
        error_code(leader.s3.get_object, Bucket="pinned", Key="missing")
        cluster.wait_in_sync()
        _keys(leader)
        _monitor(leader)
        Operator(observer, cluster, follower).get("/readyz", "/status", "/scrub", case="follower")
        _authentication(observer, leader.node)
        _prove(observer, leader.node)
        _lose_member(leader, last)
        cluster.stop_node(follower, deadline_s=WAIT_S)
        leader.wait(lambda: not leader.node.is_ready(), "the last node is not ready")
        leader.get("/healthz", "/readyz", case="no majority")
        exchange(leader.node.host, leader.node.s3_port, "GET", "/pinned/blob")
        leader.metrics("sos_quorum_read_", "fallbacks_total")
        cluster.stop_node(leader.node, deadline_s=WAIT_S)
        _log(observer, leader.node)
        survivor = (leader.node.data, "--only", leader.node.name)
        observer.run("recover", *survivor, "--force", "--yes", case="no majority")
        observer.run("rejoin", follower.data, "--force", "--yes", case="no majority")


def _form(first):
    observer, cluster = first.observer, first.cluster
    first.run("status", case="no node", code=1)
    first.run("doctor", case="no node", code=1)
    observer.run("unknown", case="no such command", code=2)
    observer.run("status --unknown", case="no such flag", code=2)
    observer.run("serve", case="no settings", code=2)
    observer.run("config check", case="no settings", code=2)
    observer.run("verify", observer.directory / "missing", case="no data directory", code=2)

    cluster.start_node(first.node)
    first.wait_status(lambda status: status["waiting"], "the first node waits for the others")
    first.get("/healthz", "/readyz", "/status", "/keys", case="not formed")
    first.json("doctor", case="not formed", code=1)
    for node in cluster.nodes[1:]:
        cluster.start_node(node)
    cluster.wait_ready(deadline_s=WAIT_S)


def _keys(admin):
    admin.json("account create", "team")
    admin.json("account list")
    limits = ("--account=team", "--name=ci", "--bucket=pinned", "--prefix=a", "--read-only")
    key = admin.json("key create", *limits, "--expires=1d")["access_key"]
    admin.json("key limit", key, "--access=write")
    admin.call("POST /keys/limit", access_key=key, access="read")
    admin.json("key rotate", key)
    rotated = admin.call("POST /keys/rotate", access_key=key)
    admin.call("POST /keys/revoke", access_key=rotated["access_key"])
    admin.run("key delete", key)
    admin.run("key delete", admin.json("key create", *limits)["access_key"])
    admin.run("key delete", "UNKNOWN", case="unknown key", code=1)
    admin.run("key list", case="wrong secret", code=1, SOS_ROOT_SECRET_KEY="wrong-secret")
    admin.json("key list")


def _is_settled(status):
    """Whether every figure that a node computes in the background has arrived."""
    counts = ("fewest_replicas", "fewest_zones", "surplus_blobs", "under_replicated_blobs")
    reports = ("balance", "sync_ms", "storage", "untried", "replica_count", "blobs_owed")
    figures = [
        status["survives_disk_loss"],
        *(status[name] for name in ("blobs_at_risk", "damaged_blobs", "usable_bytes")),
        *((status["replication"] or {}).get(name) for name in counts),
        *(row[name] for row in status["members"] for name in reports),
        (status["tolerance"] or {}).get("blobs"),
    ]
    return status["health"] == "healthy" and None not in figures


def _monitor(admin):
    admin.json("scrub --now")
    admin.run_until_success("member may-stop", admin.node.name)
    _may_stop(admin, case="healthy")
    admin.json("cluster accept-clock", "--yes")
    admin.call("POST /cluster/accept-clock")
    admin.wait_status(_is_settled, "the status is complete")
    for command in ("status", "scrub", "member list"):
        admin.json(command)
    admin.metrics(
        "sos_", "member_balance_ratio", "failures_tolerated", "bucket_bytes", "s3_requests_total"
    )
    admin.run("member remove", "unknown", case="unknown member", code=1)
    admin.observer.run("verify", admin.node.data, case="running node", code=2)


def _may_stop(admin, case):
    headers = {"authorization": f"Bearer {_TOKEN}"}
    reply = request(admin.node, f"GET /may-stop/{admin.node.name}", headers=headers)
    admin.observer.record_reply("GET /may-stop/NAME", case, reply)


def _authentication(observer, node):
    for path in OPEN_PATHS:
        for method in ("GET", "HEAD", "POST", "DELETE"):
            observer.record_reply(f"{method} {path}", "unsigned", request(node, f"{method} {path}"))
    for route, body in SIGNED_ROUTES:
        observer.record_reply(route, "unsigned", request(node, route))
        observer.record_reply(route, "wrong secret", signed_request(node, route, body, "wrong"))
        observer.record_reply(
            route, f"signed {json.dumps(body)}", signed_request(node, route, body)
        )


def _prove(observer, node):
    """The exit code and the deeper keys depend on which requests the short run happens to make."""
    report = observer.directory / "report.json"
    keys = ("--access-key", ROOT_ACCESS_KEY, "--secret-key", ROOT_SECRET_KEY)
    load = ("--minutes=0.05", "--clients=2", "--rate=30", "--json", report)
    observer.run_unrecorded("prove", node.endpoint, *keys, *load)
    facts = shape("sos prove", json.loads(report.read_text()))
    observer.facts.update(fact for fact in facts if fact.count(".") <= 2)


def _lose_member(admin, lost):
    observer, case = admin.observer, "a member is down"
    observer.facts.add(
        f"exit sos serve (SIGTERM) -> {admin.cluster.stop_node(lost, deadline_s=WAIT_S)}"
    )
    admin.wait_status(
        lambda status: not all(row["reachable"] for row in status["members"]),
        "the leader reports the stopped member",
    )
    admin.status_field("warnings")
    admin.status_field("coded_warnings")
    admin.json("status", case=case)
    admin.json("doctor", case=case, code=1)
    admin.json("member may-stop", admin.node.name, case=case, code=1)
    _may_stop(admin, case)
    admin.call_until("GET /usage", lambda reply: reply["missing"] and reply["totals"]["requests"])
    observer.json("verify", lost.data, case="intact")
    (lost.data / "identity").write_text("damaged")
    observer.json("verify", lost.data, case="damaged", code=1)
    admin.json("key rotate-root", case=case)


def _log(observer, node):
    for record in json_lines(node.log_path.read_text()):
        if record.get("event") in ("s3.request.done", "admin.action", "admin.refused"):
            observer.facts.add(f"event {record['event']}")
            facts = shape(f"log {record['event']}", record)
            observer.facts.update(fact for fact in facts if fact.partition("$")[2].count(".") <= 1)

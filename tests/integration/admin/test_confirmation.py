"""A person on a terminal is asked before a permanent loss, and a script is not."""

import json
from contextlib import closing
from functools import partial

import pytest

from tests.support.cluster import shell
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import until
from tests.support.release.features import Clients

BOTH = ("stdin", "stdout")
KEY = "--access-key {0} --secret-key-file secret"
# The preparation, the command, a part of its question, and a command that shows the effect.
LOSSES = {
    "history": (
        "bucket history {0} --keep 30d",
        "bucket history {0} --keep 1m",
        "keeps 30 days of history. Keep only 1 minute",
        "bucket show {0}",
    ),
    "history-off": (
        "bucket history {0} --keep 1h",
        "bucket history {0} --disable",
        "keeps 1 hour of history. Permanently discard all",
        "bucket show {0}",
    ),
    "snapshot": (
        "snapshot create {0} one",
        "snapshot delete {0} one",
        "up to 0 B",
        "snapshot list {0}",
    ),
    "feed": (
        "bucket changes enable {0}",
        "bucket changes enable {0} --keep 6m",
        "7 days of events. Keep only 6 minutes",
        "bucket changes show {0}",
    ),
    "feed-off": (
        "bucket changes enable {0}",
        "bucket changes disable {0}",
        "discard all events",
        "bucket changes show {0}",
    ),
    "pause": ("lifecycle pause {0}", "lifecycle resume {0}", "0 object(s)", "lifecycle show"),
    "cluster": ("lifecycle pause", "lifecycle resume", "The cluster holds", "lifecycle show"),
    "revoked": (f"key create {KEY}", "key delete {0}", "the key revoked", "key list"),
    "rotated": (f"key create {KEY}", "key rotate {0} --revoke", "the key rotated", "key list"),
    "alice": ("user create {0} --no-key", "user delete {0}", "the user alice", "user list"),
    "bob": (
        f"user create bob; user key create bob {KEY}",
        "user key delete bob bob",
        "the key bob",
        "user key list bob",
    ),
    "team": (
        "group create {0} --policy-file policy",
        "group delete-policy {0} inline",
        "of the group team",
        "group show {0}",
    ),
    "reader": ("policy create {0} policy", "policy delete {0}", "the policy reader", "policy list"),
    "hook": ("webhook create {0} {1}", "webhook delete {0}", "signing secret", "webhook list"),
}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    directory = tmp_path_factory.mktemp("node")
    with Cluster(directory, count=1, environment={"SOS_BUCKETS": "photos"}) as cluster:
        cluster.start()
        yield cluster.nodes[0]


@pytest.fixture
def run(node, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    statement = {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"}
    (tmp_path / "policy").write_text(json.dumps({"Version": "2012-10-17", "Statement": statement}))
    (tmp_path / "secret").write_text("a-long-enough-secret-for-a-key")

    def run(line, code=0, **options):
        done = shell.run(line, default_port=node.admin_port, SOS_DATA=node.data, **options)
        assert done.code == code, done
        return done.out

    return run


def decline_then_agree(run, line, probe):
    """Return the question."""
    before = run(probe)
    question = run(line, 1, terminals=BOTH, typed="\n")
    assert run(probe) == before
    run(line, terminals=BOTH, typed="y\n")
    assert run(probe) != before
    return question


@pytest.mark.parametrize("name", LOSSES)
def test_a_loss_needs_a_yes(run, node, name):
    setup, line, amount, probe = (text.format(name, node.endpoint) for text in LOSSES[name])
    for step in f"bucket create {name}; {setup}".split(";"):
        run(step, terminals=BOTH)
    question = decline_then_agree(run, line, probe)
    assert amount in question
    assert json.loads(run("status --json"))["cluster_id"] in question


@pytest.mark.parametrize(
    "line",
    [
        "key rotate-root",
        "session rotate-seal --end-sessions",
        "issuer delete {0}",
        "member remove n9 --lost 5",
        "member replace n9 n8=127.0.0.1:{1} --lost 5",
        "import --from {0} --delete",
    ],
)
def test_other_losses_can_be_declined(run, node, line):
    keys = {"AWS_ACCESS_KEY_ID": "source", "AWS_SECRET_ACCESS_KEY": "source-secret"}
    line = line.format(node.endpoint, node.node_port)
    assert "? [y/N]" in run(line, 1, terminals=BOTH, typed="n\n", **keys)


def test_a_schedule_asks_only_if_it_covers_less_time(run):
    run("bucket create planned")
    line = "snapshot schedule planned"
    run(f"{line} --every 30d --keep 6", terminals=BOTH)
    until(lambda: "auto-" in run("snapshot list planned"), "the first snapshot exists", 60)
    run(f"{line} --every 30d --keep 12", terminals=BOTH)
    assert "newest 3," in decline_then_agree(run, f"{line} --every 30d --keep 3", line)
    assert "cover 12 minutes" in decline_then_agree(run, f"{line} --every 1m --keep 12", line)
    run(f"{line} --disable", terminals=BOTH)


def test_a_bucket_with_uploads_asks_unless_it_is_forced(run, node):
    with closing(Clients()) as clients:
        for name in ("asked", "forced"):
            run(f"bucket create {name}")
            clients.of(node).create_multipart_upload(Bucket=name, Key="large")
    assert "1 unfinished upload" in decline_then_agree(run, "bucket delete asked", "bucket list")
    run("bucket delete forced --force", terminals=BOTH)


def test_a_prune_counts_the_backups(run):
    for _ in range(2):
        run("backup create vault --no-encryption")
    run("backup prune vault --keep-last 2", terminals=BOTH)
    question = decline_then_agree(run, "backup prune vault --keep-last 1", "backup list vault")
    assert "the backups in vault" in question
    assert "delete 1 backup(s)" in question


@pytest.mark.parametrize(
    ("flag", "terminals", "setting"),
    [
        ("", (), ""),
        ("", ("stdin",), ""),
        ("", ("stdout",), ""),
        ("--yes", BOTH, ""),
        ("--json", BOTH, ""),
        ("", BOTH, "off"),
    ],
)
def test_a_script_is_not_asked(run, flag, terminals, setting):
    run("bucket history photos --keep 30d", terminals=BOTH)
    run(f"bucket history photos --keep 1m {flag}", terminals=terminals, SOS_CONFIRM=setting)
    assert json.loads(run("bucket history photos --json"))["history"]["keep_s"] == 60


def test_a_mistyped_variable_is_refused(run):
    run("key delete absent", 2, terminals=BOTH, typed="y\n", SOS_CONFIRM="of")


def test_a_required_question_is_asked_in_a_script_too(run, node):
    run("snapshot create photos empty")
    with closing(Clients()) as clients:
        clients.of(node).put_object(Bucket="photos", Key="new", Body=b"")
    rollback = partial(run, "snapshot rollback photos empty", SOS_CONFIRM="off")
    assert json.loads(run("status --json"))["cluster_id"] in rollback(2)
    assert "deleted 1 object" in rollback(typed="y\n")
    run("cluster raise-level", 2, typed="y\n", SOS_CONFIRM="off")


def test_a_background_job_is_not_asked(run, monkeypatch):
    """Under `timeout` or `&`, reading the terminal would stop the process."""
    run("snapshot create photos background")
    monkeypatch.setattr("os.tcgetpgrp", lambda _: -1)
    assert run("snapshot delete photos background", terminals=BOTH).startswith("deleted")

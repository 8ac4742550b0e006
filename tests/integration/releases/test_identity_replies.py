"""The identity commands read the replies of 0.9.0, and those of a later release."""

import pytest

from sos.cli.identity.client import Client
from tests.support.cluster.identity import trust
from tests.support.cluster.operator import refusal, run, run_json
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.release.upgrades import site

ISSUER = "https://127.0.0.1/issuer"  # It is never contacted.


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    program = checkout(RELEASE_0_9_0, tmp_path_factory.mktemp("old"))
    with site(tmp_path_factory.mktemp("node"), program) as cluster:
        (node,) = cluster.nodes
        run_json(node, "group", "create", "team")
        run_json(node, "user", "create", "alice", "--group", "team", "--policy", "read-only")
        arn = run_json(node, "user", "list")[0]["Arn"]
        document = trust({"AWS": arn}, "sts:AssumeRole")
        run_json(node, "role", "create", "deploy", "--trust", "-", stdin=document)
        run_json(node, "issuer", "create", ISSUER, "--audience", "sos")
        run_json(node, "issuer", "enable-sign-in", ISSUER, "--client-id", "console")
        yield node


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("user list", "alice enabled"),
        ("user show alice", "groups team"),
        ("user key list alice", "never"),
        ("group show team", "members alice"),
        ("role show deploy", "max session 1h"),
        ("policy list", "AmazonS3ReadOnlyAccess -"),
        ("policy show read-only", "users alice"),
        ("policy explain alice s3:ListAllMyBuckets", "allowed:"),
        ("issuer list", f"{ISSUER} on"),
        (f"issuer show {ISSUER}", "client id console"),
    ],
)
def test_reply_of_0_9_0_is_shown(old, line, expected):
    done = run(old, *line.split())
    assert expected in " ".join(done.stdout.split()), (done.stderr, done.exception)


def test_new_field_is_kept_and_a_changed_one_is_a_clear_error(old, monkeypatch):
    rows = [row | {"Later": 1} for row in run_json(old, "user", "list")]
    monkeypatch.setattr(Client, "rows", lambda *_, **__: rows)
    assert run_json(old, "user", "list")[0]["Later"] == 1
    rows[0]["Enabled"] = "no"
    assert "cannot read the node's reply" in refusal(old, "user", "list")

"""Secrets stay hidden beside a node of 0.9.0, and on the way back to it."""

import base64
from types import SimpleNamespace

from sos.config import root_keys_file
from tests.support.cluster.master_keys import files_with, give_keys
from tests.support.cluster.nodes import MASTER_KEY, REPOSITORY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.operator import refusal, run_json
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.faults.recording_relay import RecordingRelay
from tests.support.release.upgrades import stop

SECRET = "whsec_" + base64.b64encode(b"hidden" * 5).decode()


def check_webhooks(node, directory):
    (directory / "secret").write_text(SECRET)
    (directory / "token").write_text("hidden-token")
    create = ("webhook", "create", "hook")
    with RecordingRelay(node.admin_port) as relay:
        relayed = SimpleNamespace(host="127.0.0.1", admin_port=relay.port)
        assert "upgraded node" in refusal(relayed, *create, "http://me:hidden@127.0.0.1:9/")
        words = (*create, "http://127.0.0.1:9/")
        assert "upgraded node" in refusal(relayed, *words, "--secret-file", f"{directory}/secret")
        run_json(relayed, *words, "--auth-token-file", f"{directory}/token")
        traffic = b"".join(relay.take(overlap_bytes=1)).decode("latin-1")
    assert "hidden" not in traffic
    assert SECRET not in traffic
    assert [row["has_auth_token"] for row in run_json(node, "webhook", "list")] == [True]


def test_no_secret_is_sent_or_kept_in_clear_and_a_downgrade_works(tmp_path):
    released = checkout(RELEASE_0_9_0, tmp_path)
    with Cluster(tmp_path / "site", count=1) as cluster:
        (node,) = cluster.nodes
        node.data.parent.mkdir(exist_ok=True)
        give_keys(node, MASTER_KEY)
        for program, exposed in ((released, ["root-keys"]), (REPOSITORY, []), (released, None)):
            node.program = program
            cluster.start()
            assert root_keys_file.read_file(str(node.data)).secret_key == ROOT_SECRET_KEY
            if exposed is None:
                check_webhooks(node, tmp_path)
            else:
                assert files_with(node, ROOT_SECRET_KEY) == exposed
            stop(cluster, node)

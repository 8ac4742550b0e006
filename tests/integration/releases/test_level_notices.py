"""A command that ends the way back to a release says so, and copes with that release's nodes."""

import json

import pytest

from sos.base.features import LEVEL
from sos.base.reporting import level_notice
from tests.support.cluster import backups
from tests.support.cluster.nodes import REPOSITORY, Cluster
from tests.support.cluster.objects import until
from tests.support.cluster.operator import refusal, run, run_json, s3_client
from tests.support.cluster.releases import RELEASE_0_7_0, RELEASE_0_8_0
from tests.support.release.features import run_sos
from tests.support.release.upgrades import start_release, start_upgraded, stop, wait_level

pytestmark = pytest.mark.timeout(300)


def notice(before, after):
    return (
        f"sos: warning: the cluster's feature level rose from {before} to {after} during this "
        "command, so it can no longer return to SOS 0.7.0 or an older release\n"
    )


def test_commands_on_both_ports_announce_a_rise_once(tmp_path, monkeypatch):
    monkeypatch.setattr(level_notice, "_announced", set())  # The commands run in this process.
    with Cluster(tmp_path, count=1) as cluster:
        node = start_release(cluster, RELEASE_0_7_0, "0.7.0", tmp_path)
        stop(cluster, node)
        start_upgraded(cluster, node)
        grant = ("app", "--bucket", "site", "--access")
        assert "level" not in run(node, "user", "create", *grant, "write").stderr

        enable = ("bucket", "drop-leading-slash", "enable", "site")
        assert run(node, *enable).stderr == notice(16, 17)
        done = run(node, "user", "add-access", *grant, "deploy", "--json")
        assert done.stderr == notice(17, 20)
        assert "raised_level" not in json.loads(done.stdout)
        assert run(node, "user", "set-access", *grant, "deploy").stderr == ""
        wait_level(node, 20)
        until(
            lambda: "cluster.level.raised" in node.log_path.read_text(),
            "the log names the rise",
            30,
        )
        assert run_json(node, "cluster", "raise-level", "--yes") == {"level": LEVEL, "previous": 20}


def test_import_announces_a_rise_through_the_bulk_channel(tmp_path):
    (tmp_path / "source").mkdir()
    with Cluster(tmp_path, count=1) as cluster, Cluster(tmp_path / "source", count=1) as other:
        node = start_release(cluster, RELEASE_0_7_0, "0.7.0", tmp_path)
        stop(cluster, node)
        start_upgraded(cluster, node)
        other.start()
        source = s3_client(other.nodes[0])
        source.create_bucket(Bucket="moved")
        source.put_object(Bucket="moved", Key="old", WebsiteRedirectLocation="/new")
        words = ("import", "--from", other.nodes[0].endpoint, *backups.admin(node))
        done = run_sos(REPOSITORY, *words, variables=backups.environment())
        assert (done.returncode, done.stderr.count(notice(16, 20))) == (0, 1), done


def test_released_node_gives_no_warning_and_never_ignores_a_prefix(tmp_path):
    with Cluster(tmp_path, count=1) as cluster:
        node = start_release(cluster, RELEASE_0_8_0, "0.8.0", tmp_path)
        place = ("app", "--bucket", "site", "--prefix", "a/")
        run_json(node, "user", "create", *place, "--prefix", "b/", "--access", "read")
        assert "nothing was changed" in refusal(node, "user", "remove-access", *place)
        assert len(run_json(node, "user", "show", "app")["Grants"]) == 2
        done = run(node, "bucket", "drop-leading-slash", "enable", "site")
        assert (done.exit_code, "the node names none" in done.stderr) == (0, True)

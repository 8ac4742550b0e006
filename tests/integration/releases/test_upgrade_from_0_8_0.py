"""This build keeps using what 0.8.0 stored at the feature levels 17 to 20."""

import json
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from sos.base.features import LEVEL, LEVEL_TEAMS, LIMITS_BELOW
from sos.catalog.store.checkpoints import read_records
from tests.support.cluster import backups
from tests.support.cluster.checkpoints import ALWAYS_SLOW, Writer
from tests.support.cluster.fragments import WAIT_S
from tests.support.cluster.mirror_commands import differences, follow, put, rows, switch_back
from tests.support.cluster.mirror_rights import OPEN, create_writer, deny_agent, named, sids
from tests.support.cluster.mirrors import Sites
from tests.support.cluster.nodes import REPOSITORY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import check_all, check_digests, make_bucket, until
from tests.support.cluster.operator import error_code, post, refusal, run, run_json, s3_client
from tests.support.cluster.releases import RELEASE_0_8_0, checkout
from tests.support.cluster.sites import Site, serving_websites
from tests.support.faults.site_link import SiteLink
from tests.support.oidc.issuer import LoopbackIssuer
from tests.support.release.load import LOAD_BUCKET, under_load
from tests.support.release.upgrades import site, start_upgraded, stop, stop_and_verify, wait_level
from tests.support.s3.bucket_settings import put_policy
from tests.support.s3.conversion import Server, fill_small, keys, sos, stopped_volume
from tests.support.s3.minio_cleanup import assert_import_deletes_nothing
from tests.support.s3.raw_client import Credentials, RawClient

pytestmark = pytest.mark.timeout(600)
has_checkpoints = pytest.mark.skipif(sys.platform != "linux", reason="other systems always sync")


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return checkout(RELEASE_0_8_0, tmp_path_factory.mktemp("old"))


def start_released(cluster, program):
    for node in cluster.nodes:
        node.program = program
    cluster.start(ready_s=WAIT_S)
    wait_released(cluster)


def wait_released(cluster):
    for node in cluster.nodes:
        wait_level(node, LEVEL_TEAMS)
        assert node.status()["version"] == "0.8.0"


def reminder(node):
    findings = json.loads(run(node, "doctor", "--json").stdout)
    return next((row for row in findings if row["code"] == "upgrade-is-unfinished"), None)


@has_checkpoints
def test_catalog_that_a_power_cut_tore_is_verified_and_restored(tmp_path, old):
    with Cluster(tmp_path, count=1, environment=ALWAYS_SLOW) as cluster:
        start_released(cluster, old)
        writer = Writer(cluster)
        node = writer.node
        make_bucket(node)
        writer.lose_unsynced_pages()

        assert backups.succeed("verify", node.data)["clean"]
        start_upgraded(cluster, node)
        check_all(cluster, writer.written)

        # The way back stays open, also from a checkpoint of this build.
        writer.lose_unsynced_pages()
        start_released(cluster, old)
        check_all(cluster, writer.written)
        stop(cluster, node)
        start_upgraded(cluster, node)
        run_json(node, "cluster", "raise-level", "--yes")
        writer.lose_unsynced_pages()
        node.program = old
        cluster.start_node(node)
        assert node.process.wait(WAIT_S) == 2
        node.process = None
        start_upgraded(cluster, node)
        check_all(cluster, writer.written)


@has_checkpoints
def test_rolling_upgrade_with_checkpoints_ends_with_raise_level(tmp_path, old):
    with Cluster(tmp_path, environment=ALWAYS_SLOW) as cluster:
        start_released(cluster, old)
        last = cluster.leader()
        first, second = (node for node in cluster.nodes if node is not last)
        clients = [s3_client(node) for node in cluster.nodes]
        clients[0].create_bucket(Bucket=LOAD_BUCKET)
        acknowledged = {}

        with under_load(clients, acknowledged):
            catalogs = [node.data / "catalog/1/data.mdb" for node in cluster.nodes]
            until(lambda: all(map(read_records, catalogs)), "checkpoints are used", WAIT_S)
            first.kill()
            start_upgraded(cluster, first)
            stop(cluster, second)
            start_upgraded(cluster, second)
            assert "needs every member" in refusal(first, "cluster", "raise-level", "--yes")
            assert reminder(first) is None
            last.kill()
            start_upgraded(cluster, last)

            for node in cluster.nodes:
                note = until(partial(reminder, node), "doctor names the last step", WAIT_S)
                assert "sos cluster raise-level" in note["do"]
                shown = [level for level, text in LIMITS_BELOW.items() if text[:-1] in note["what"]]
                assert shown == [level for level in LIMITS_BELOW if level > LEVEL_TEAMS]
            until(lambda: run(first, "doctor", "--strict").exit_code == 0, "doctor passes", WAIT_S)
            assert reminder(first)
            raised = run_json(second, "cluster", "raise-level", "--yes")
            assert raised == {"previous": LEVEL_TEAMS, "level": LEVEL}

        for node, s3 in zip(cluster.nodes, clients, strict=True):
            wait_level(node, LEVEL)
            assert reminder(node) is None
            for key, body in acknowledged.items():
                assert s3.get_object(Bucket=LOAD_BUCKET, Key=key)["Body"].read() == body
        check_digests(cluster)
        stop_and_verify(cluster)


def test_new_cluster_is_never_reminded(tmp_path):
    def has_adopted(node):
        status = node.status() or {}
        assert status.get("raisable_level") is None
        return status.get("level") == LEVEL

    with Cluster(tmp_path) as cluster:
        for node in cluster.nodes:
            cluster.start_node(node)
        until(lambda: all([*map(has_adopted, cluster.nodes)]), "the level is adopted", WAIT_S)
        assert [*map(reminder, cluster.nodes)] == [None] * 3


def test_releases_redirects_settings_and_holds_survive_a_crash(tmp_path, old):
    with (
        serving_websites(tmp_path, program=old) as cluster,
        LoopbackIssuer(algorithm="ES256") as issuer,
    ):
        wait_released(cluster)
        (node,) = cluster.nodes
        website = Site(node)
        bucket = website.bucket
        run_json(node, "bucket", "drop-leading-slash", "enable", bucket)
        website.upload("/moved", "", WebsiteRedirectLocation="/index.html")
        website.upload("index.html", "never released")
        website.snapshot("private")
        for release in ("v1", "v2"):
            website.upload("index.html", release)
            website.snapshot(release)
            website.configure(f"--snapshot {release}")
        pair = run_json(node, "user", "create", "ci", "--bucket", bucket, "--access", "deploy")
        run_json(node, "key", "create")
        run_json(node, "issuer", "create", issuer.url, "--audience=sos", "--no-match-policy-names")
        hold = post(node, "/backup/begin").body
        narrowing = {"hold": hold["hold"], "index": hold["index"]}
        assert post(node, "/backup/narrow", **narrowing).status == 200
        endpoint = ("--admin", f"{node.host}:{node.admin_port}")
        views = (
            ("key", "list"),
            ("user", "key", "list", "ci"),
            ("issuer", "show", issuer.url),
            ("bucket", "drop-leading-slash", "show", bucket),
        )
        before = [run_json(node, *view) for view in views]
        assert "root" in [row.get("creator") for row in before[0]]

        node.kill()
        start_upgraded(cluster, node)

        assert [run_json(node, *view) for view in views] == before
        assert website.get("/") == (200, "v2")
        assert website.get("/moved") == (301, "/index.html")
        assert website.s3.get_object(Bucket=bucket, Key="/index.html")["Body"].read() == b"v2"
        deploy = partial(
            sos,
            *("bucket", "website", bucket, *endpoint, "--snapshot"),
            AWS_ACCESS_KEY_ID=pair["access_key"],
            AWS_SECRET_ACCESS_KEY=pair["secret_key"],
        )
        assert deploy("private").returncode == 1
        assert deploy("v1").returncode == 0
        assert website.get("/") == (200, "v1")
        deployer = s3_client(node, pair["access_key"], pair["secret_key"])
        assert error_code(deployer.delete_bucket_policy, Bucket=bucket) == "AccessDenied"
        assert node.status()["backups_running"] == 1
        assert post(node, "/backup/narrow", **narrowing).status == 200
        later = narrowing | {"index": hold["index"] + 1}
        assert post(node, "/backup/narrow", **later).status == 409
        stop_and_verify(cluster)


def test_lifecycle_continues_after_a_recorded_scan(tmp_path, old):
    clock = tmp_path / "clock"
    clock.write_text("0")
    environment = {"SOS_TEST_CLOCK_FILE": str(clock), "SOS_TEST_SWEEP_PERIOD_S": "0.02"}
    with Cluster(tmp_path, count=1, environment=environment) as cluster:
        start_released(cluster, old)
        (node,) = cluster.nodes
        s3 = s3_client(node)
        s3.create_bucket(Bucket="logs")
        s3.put_object(Bucket="logs", Key="kept")
        with ThreadPoolExecutor(8) as pool:  # Only the scan of a large bucket is recorded.
            list(pool.map(lambda n: s3.put_object(Bucket="logs", Key=f"old/{n}"), range(1001)))
        run_json(node, "bucket", "expiry", "set", "logs", "--prefix=old/", "--objects=1d", "--yes")
        dump = [sys.executable, REPOSITORY / "scripts/dump_catalog.py", node.data]
        until(lambda: b"lifecycle_scans" in subprocess.check_output(dump), "a record", WAIT_S)

        node.kill()
        start_upgraded(cluster, node)
        assert node.status()["objects"] == 1002
        clock.write_text(str(3 * 86_400))

        until(lambda: node.status()["objects"] == 1, "the objects expire", WAIT_S)


def test_mirror_remembers_revoked_keys_and_replaced_denies(tmp_path, old):
    bucket = "data"
    with (
        site(tmp_path / "a", old) as source,
        site(tmp_path / "b", old) as target,
        SiteLink([source.nodes[0].s3_port]) as link,
    ):
        sites = Sites(source, target, link)
        for cluster in (source, target):
            wait_released(cluster)
        sites.source_s3.create_bucket(Bucket=bucket)
        put(sites, bucket, "key")
        put_policy(sites.source_s3, bucket, deny_agent("Old"))
        for cluster in (source, target):
            create_writer(cluster.nodes[0], "app")
        run_json(source.nodes[0], "user", "key", "delete", "app", "KEYOFAPP", "--yes")
        follow(sites, bucket)
        rows(sites, "promote", bucket, "--yes")
        switch_back(sites, bucket)
        assert sids(sites.target_s3) == ["Old"]

        for cluster in (source, target):
            cluster.nodes[0].kill()
            start_upgraded(cluster, cluster.nodes[0])

        put_policy(sites.source_s3, bucket, deny_agent("New"))
        sites.add(bucket, "--adopt")
        rows(sites, "wait", bucket)
        assert named(differences(sites, "promote", bucket, "--yes")[OPEN]) == {"KEYOFAPP"}
        assert sids(sites.target_s3) == ["New"]


def test_converted_volume_is_cleaned_up_by_its_manifest(tmp_path, old):
    (data,) = stopped_volume(tmp_path, fill_small).drives
    server = Server(tmp_path, [data])
    server.tree = old
    with server.serving():
        server.tree = REPOSITORY

    done = server.run("cleanup")  # Without a manifest, this would need a running store.

    assert done.returncode == 0, done
    assert os.listdir(data) == [".sos"]
    with server.serving() as s3:
        assert keys(s3) == ["cat", "cat"]
        assert s3.head_object(Bucket="photos", Key="/cat")["ContentLength"] == 1
        assert_import_deletes_nothing(tmp_path / "emptied", s3, data)


def test_mark_of_a_fast_clock_is_refused_and_then_repaired(tmp_path, old):
    def create_at(name, at_ms):
        query = (("sos-snapshots", ""), ("name", name), ("at-ms", str(at_ms)))
        return client.request("PUT", "/www", query=query).status

    def next_second_ms():
        second = int(time.time()) + 1
        until(lambda: time.time() >= second, "the next second", WAIT_S)
        return second * 1000

    clock = tmp_path / "clock"
    clock.write_text("0")
    with Cluster(tmp_path, count=1, environment={"SOS_TEST_CLOCK_FILE": str(clock)}) as cluster:
        start_released(cluster, old)
        (node,) = cluster.nodes
        s3 = s3_client(node)
        s3.create_bucket(Bucket="www")
        run_json(node, "bucket", "history", "www", "--keep", "7d")
        clock.write_text("600")
        s3.put_object(Bucket="www", Key="fast")
        clock.write_text("0")
        s3.put_object(Bucket="www", Key="report")
        unmarked_ms = next_second_ms()
        cluster.stop_node(node)
        start_upgraded(cluster, node)
        credentials = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
        with RawClient(host="127.0.0.1", port=node.s3_port, credentials=credentials) as client:
            assert create_at("before", unmarked_ms) == 400

            run_json(node, "cluster", "raise-level", "--yes")

            until(lambda: create_at("after", next_second_ms()) == 200, "the repair", WAIT_S)
            assert create_at("before", unmarked_ms) == 400

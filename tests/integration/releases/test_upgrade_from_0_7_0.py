"""This build keeps using what 0.7.0 stored at the feature levels 15 and 16."""

from functools import partial

import pytest

from tests.support.cluster.fragments import WAIT_S
from tests.support.cluster.identity import allow, aws_client, create_user, policy
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import MIB, check_digests, content, until
from tests.support.cluster.operator import refusal, run_json, s3_client
from tests.support.cluster.past_states import call, state_of
from tests.support.cluster.releases import RELEASE_0_7_0, checkout
from tests.support.cluster.sites import Site, serving_websites
from tests.support.cluster.stalled_tasks import OLD, spoil, stalling_program
from tests.support.oidc.issuer import LoopbackIssuer
from tests.support.release.erasure_drills import fragments_of
from tests.support.release.upgrades import (
    add_mirror,
    start_upgraded,
    stop_and_verify,
    wait_mirrored,
)
from tests.support.s3.minio import outcome

pytestmark = pytest.mark.timeout(600)


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return checkout(RELEASE_0_7_0, tmp_path_factory.mktemp("old"))


def start_released(cluster, program):
    (node,) = cluster.nodes
    node.program = program
    cluster.start(ready_s=WAIT_S)
    return node


def upgrade(cluster, node):
    """Kill the node, so that this build must recover the journal of 0.7.0."""
    assert until(node.status, "the node has a status", WAIT_S)["version"] == "0.7.0"
    node.kill()
    start_upgraded(cluster, node)


def test_pinned_website_and_encoded_uploads_survive_a_rolling_upgrade(tmp_path, old):
    with serving_websites(tmp_path, count=3, program=old) as cluster:
        cluster.wait_in_sync(deadline_s=WAIT_S)
        first, _, last = cluster.nodes
        run_json(first, "cluster", "set", "erasure", "2+1", "--yes")
        site = Site(first)
        large = content("large", MIB).hex()

        def is_encoded_on_arrival():
            site.upload("large", large)
            return fragments_of(first)

        until(is_encoded_on_arrival, "an upload is encoded", WAIT_S)
        site.upload("404.html", "missing")
        for release in ("v1", "v2"):
            site.upload("index.html", release)
            site.snapshot(release)
        site.configure("--error 404.html --snapshot v1")
        site.s3.delete_object(Bucket=site.bucket, Key="large")
        pages = {"/": (200, "v1"), "/large": (200, large), "/absent": (404, "missing")}

        for node in cluster.nodes:
            upgrade(cluster, node)
            for site.node in (node, last):
                assert {path: site.get(path) for path in pages} == pages
            check_digests(cluster)

        assert "website" in refusal(first, "snapshot", "delete", site.bucket, "v1", "--yes")
        site.configure("--snapshot v2")
        call(first, "DELETE", site.bucket, "name=v1&sos-snapshots=")
        assert {path: site.get(path) for path in pages} == pages | {"/": (200, "v2")}
        stop_and_verify(cluster)


def test_administrators_mapped_groups_and_ended_sessions_are_kept(tmp_path, old):
    with Cluster(tmp_path, count=1) as cluster, LoopbackIssuer(algorithm="ES256") as issuer:
        node = start_released(cluster, old)
        run_json(node, "user", "create", "boss", "--no-key")
        run_json(node, "user", "attach", "boss", "SOSAdministrator")
        created = run_json(node, "user", "key", "create", "boss")
        boss = {"AccessKeyId": created["access_key"], "SecretAccessKey": created["secret_key"]}
        _, key = create_user(aws_client(node, "iam"), "app", allow("s3:*"))
        ended = aws_client(node, "sts", key).get_session_token()["Credentials"]
        run_json(node, "session", "delete", "app", "--yes")
        run_json(node, "issuer", "create", issuer.url, "--audience=sos")
        run_json(node, "issuer", "enable-sign-in", issuer.url, "--client-id=console")
        run_json(node, "issuer", "map", issuer.url, "--group=staff", "--policy=SOSAdministrator")
        shown = run_json(node, "issuer", "show", issuer.url)
        assert "staff" in str(shown)

        upgrade(cluster, node)

        assert outcome(aws_client(node, "s3", key).list_buckets) == "ok"
        assert outcome(aws_client(node, "s3", ended).list_buckets) == "InvalidToken"
        assert outcome(aws_client(node, "iam", boss).create_user, UserName="new") == "ok"
        assert shown.items() <= run_json(node, "issuer", "show", issuer.url).items()
        kept = run_json(node, "issuer", "show", issuer.url)
        assert (kept["MatchPolicyNames"], kept["ChoosesScopes"]) == (True, False)
        run_json(node, "issuer", "unmap", issuer.url, "--group=staff")
        assert "staff" not in str(run_json(node, "issuer", "show", issuer.url))


def test_unfinished_rollback_ends_and_a_cancelled_fork_stays_cancelled(tmp_path, old):
    with Cluster(tmp_path, count=1) as cluster:
        node = start_released(cluster, stalling_program(tmp_path / "program", old))
        s3 = spoil(node, "stalled")
        fork = call(node, "POST", "stalled", "sos-fork=&target=fork")
        run_json(node, "task", "cancel", str(fork["id"]))
        task = call(node, "POST", "stalled", "snapshot=old&sos-rollback=")
        progress = partial(call, node, "GET", "stalled", f"id={task['id']}&sos-task=")
        until(lambda: progress()["restored"] == 2, "the rollback stalls", WAIT_S)

        upgrade(cluster, node)

        until(lambda: progress()["state"] == "done", "the rollback ends", WAIT_S)
        assert {key: state[0] for key, state in state_of(s3, "stalled").items()} == OLD
        assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["stalled"]
        stop_and_verify(cluster)


def test_mirror_keeps_the_denies_of_its_source(tmp_path, old):
    with Cluster(tmp_path / "a", count=1) as site_a:
        source = start_released(site_a, old)
        with Cluster(tmp_path / "b", count=1) as site_b:
            target = start_released(site_b, old)
            user, _ = create_user(aws_client(source, "iam"), "app", allow("s3:*"))
            _, key = create_user(aws_client(target, "iam"), "app", allow("s3:*"))
            s3 = s3_client(source)
            s3.create_bucket(Bucket="photos")
            s3.put_object(Bucket="photos", Key="secret")
            grant = allow("s3:GetObject", "arn:aws:s3:::photos/secret", Principal={"AWS": user})
            s3.put_bucket_policy(Bucket="photos", Policy=policy(grant | {"Effect": "Deny"}))
            add_mirror(target, "photos", source.endpoint)
            wait_mirrored(target, "photos")
            read = partial(outcome, aws_client(target, "s3", key).get_object, Bucket="photos")

            for name, site in (("first", site_b), ("second", site_a)):
                upgrade(site, site.nodes[0])
                s3.put_object(Bucket="photos", Key=name)
                wait_mirrored(target, "photos")
                assert (read(Key=name), read(Key="secret")) == ("ok", "AccessDenied")
            run_json(target, "mirror", "promote", "photos", "--yes")
            assert (read(Key="first"), read(Key="secret")) == ("ok", "AccessDenied")

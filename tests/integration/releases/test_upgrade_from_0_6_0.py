"""This build opens and keeps using what the nodes and commands of 0.6.0 stored."""

import shutil
from contextlib import ExitStack

import pytest

from tests.support.cluster import backups
from tests.support.cluster.drives import Machine
from tests.support.cluster.encryption import SSE_S3
from tests.support.cluster.fragments import (
    WAIT_S,
    files_of,
    start_encoding,
    wait_encoded,
)
from tests.support.cluster.mirrors import TARGET_MASTER_KEY, no_large_body_is_sent
from tests.support.cluster.nodes import (
    MASTER_KEY,
    REPOSITORY,
    ROOT_ACCESS_KEY,
    ROOT_SECRET_KEY,
)
from tests.support.cluster.objects import MIB, check_digests, content, until
from tests.support.cluster.operator import error_code, run, run_json, s3_client
from tests.support.cluster.past_states import state_of
from tests.support.cluster.releases import RELEASE_0_6_0, checkout
from tests.support.faults.site_link import SiteLink
from tests.support.oidc.issuer import LoopbackIssuer
from tests.support.release.erasure_drills import fragments_of
from tests.support.release.features import run_sos
from tests.support.release.history import History, write_state
from tests.support.release.identities import Identities
from tests.support.release.load import LOAD_BUCKET, under_load
from tests.support.release.upgrades import (
    add_mirror,
    running_cluster,
    running_drives,
    start_upgraded,
    stop,
    stop_and_verify,
    wait_mirrored,
)

pytestmark = pytest.mark.timeout(600)


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return checkout(RELEASE_0_6_0, tmp_path_factory.mktemp("old"))


@pytest.fixture
def new_issuer():
    with ExitStack() as stack:
        yield lambda: stack.enter_context(LoopbackIssuer(algorithm="ES256"))


def run_with_secrets(program, node, *words):
    """Run a command of ``program`` that needs a source's key or a backup's passphrase."""
    done = run_sos(program, *words, *backups.admin(node), variables=backups.environment())
    assert done.returncode == 0, done


def test_identities_history_and_fragments_survive_a_rolling_upgrade(tmp_path, old, new_issuer):
    with running_cluster(tmp_path, old, count=3) as cluster:
        last = cluster.leader()
        first, second = (node for node in cluster.nodes if node is not last)
        start_encoding(last, "2+1")
        history = History("released-past", last, **SSE_S3)
        released = [history, Identities("released", last, new_issuer())]
        wait_encoded(cluster, "2+1")
        fragments = fragments_of(last)
        clients, acknowledged = [s3_client(node) for node in cluster.nodes], {}
        clients[0].create_bucket(Bucket=LOAD_BUCKET)

        with under_load(clients, acknowledged):
            first.kill()  # This build must recover the journal of 0.6.0.
            start_upgraded(cluster, first)
        # An issuer that matches no names needs a later feature level.
        identities = Identities("mixed", first, new_issuer(), MatchPolicyNames="true")
        mixed = [History("mixed-past", first), identities]
        wait_encoded(cluster, "2+1")

        # Of two nodes, at least one has a data fragment, so each blob is read with its parity.
        for node, reads in (
            (second, [(first, released), (last, mixed)]),
            (last, [(second, released)]),
        ):
            stop(cluster, node)
            cluster.leader(deadline_s=WAIT_S)
            for reader, stored in reads:
                cluster.wait_ready([reader], deadline_s=WAIT_S)
                for each in stored:
                    each.check(reader)
            start_upgraded(cluster, node)
            check_digests(cluster)
        assert fragments <= fragments_of(last), "an upgrade replaces no fragment"

        for path in (path for blob in fragments for path in files_of(cluster, blob)):
            if path.is_relative_to(last.data):
                path.unlink()
        run(last, "scrub", "--now")
        wait_encoded(cluster, "2+1")
        assert fragments - fragments_of(last), "the deleted fragments are rebuilt"
        for each in released:
            each.change(last)
        for key, body in acknowledged.items():
            assert clients[0].get_object(Bucket=LOAD_BUCKET, Key=key)["Body"].read() == body, key
        check_digests(cluster)
        stop_and_verify(cluster)


def may_stop(node, data):
    words = ("member", "may-stop", node.name, "--data", data)
    return run_sos(REPOSITORY, *words, *backups.admin(node)).returncode == 0


def test_drives_open_without_one_drive_and_rebuild_it(tmp_path, old):
    machine = Machine(tmp_path, 3)
    first, second, _ = machine.drives
    with running_drives(machine, old) as drives:
        s3 = machine.client(attempts=10)  # It keeps the root key that 0.6.0 generated.
        s3.create_bucket(Bucket="photos")
        released = write_state(s3, "photos", "released")
        words = ("cluster", "set", "erasure-after", "1s", "--data", first)
        done = run_sos(old, *words, *backups.admin(drives.nodes[0]))
        assert done.returncode == 0, done
        wait_encoded(drives, "2+1")

    shutil.rmtree(first)
    with running_drives(machine, REPOSITORY, ready=2) as drives:
        assert state_of(s3, "photos") == released
        first.mkdir()
        machine.wait_ready(3)
        s3.create_bucket(Bucket="later")
        later = write_state(s3, "later", "upgraded")
        wait_encoded(drives, "2+1")
        until(lambda: may_stop(drives.nodes[1], second), "the first drive is rebuilt", WAIT_S)

    shutil.rmtree(second)
    with running_drives(machine, REPOSITORY, ready=2):
        assert state_of(s3, "photos") == released
        assert state_of(s3, "later") == later


def check_mirror(source, target, bucket):
    wait_mirrored(target, bucket)
    run_json(target, "mirror", "verify", bucket, "--deep")
    s3 = s3_client(target)
    assert state_of(s3, bucket) == state_of(s3_client(source), bucket)
    assert error_code(s3.put_object, Bucket=bucket, Key="refused") == "AccessDenied"


@pytest.mark.parametrize("first", ["source", "target"])
def test_mirror_continues_whichever_side_is_upgraded_first(tmp_path, old, first):
    with (
        running_cluster(tmp_path / "a", old) as site_a,
        running_cluster(tmp_path / "b", old, master_key=TARGET_MASTER_KEY) as site_b,
        SiteLink([site_a.nodes[0].s3_port]) as link,
    ):
        (source,), (target,) = site_a.nodes, site_b.nodes
        s3, target_s3 = s3_client(source), s3_client(target)
        s3.create_bucket(Bucket="photos")
        s3.put_bucket_versioning(Bucket="photos", VersioningConfiguration={"Status": "Enabled"})
        write_state(s3, "photos", "released", **SSE_S3)
        run_with_secrets(old, target, "mirror", "add", "photos", "--from", link.url)
        wait_mirrored(target, "photos")

        for site in (site_a, site_b) if first == "source" else (site_b, site_a):
            # The upgrade interrupts a round in the middle of a body.
            key = site.directory.name
            link.cut_at_bytes = link.received_bytes + MIB // 2
            s3.put_object(Bucket="photos", Key=key, Body=content(key, MIB), **SSE_S3)
            until(lambda: link.is_cut, "the link is cut", WAIT_S)
            stop(site, site.nodes[0])
            link.heal()
            start_upgraded(site, site.nodes[0])
            check_mirror(source, target, "photos")
        with no_large_body_is_sent(link):  # The target finds the body that 0.6.0 has indexed.
            s3.copy_object(Bucket="photos", Key="copy", CopySource="photos/encoded", **SSE_S3)
            s3.delete_object(Bucket="photos", Key="encoded")
            check_mirror(source, target, "photos")

        run_json(target, "mirror", "promote", "photos", "--yes")
        assert target_s3.get_bucket_versioning(Bucket="photos")["Status"] == "Enabled"
        target_s3.put_object(Bucket="photos", Key="small", Body=b"promoted")
        stop_and_verify(site_a)
        stop_and_verify(site_b)


def mirror_state(node):
    (row,) = run_json(node, "mirror", "list")
    return row["state"]


def test_backup_of_every_feature_is_restored(tmp_path, old, new_issuer):
    """The backup is of drives with fragments, which are a mirror's source and another's target."""
    backup = tmp_path / "backup"
    with ExitStack() as stack:
        site = running_cluster(tmp_path / "partner", old, master_key=TARGET_MASTER_KEY)
        (partner,) = stack.enter_context(site).nodes
        partner_s3 = s3_client(partner)
        partner_s3.create_bucket(Bucket="pulled")
        pulled = write_state(partner_s3, "pulled", "released", **SSE_S3)
        machine = Machine(tmp_path, 3)
        machine.variables |= {
            "SOS_ROOT_ACCESS_KEY": ROOT_ACCESS_KEY,
            "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY,
            "SOS_MASTER_KEY": MASTER_KEY,
        }
        link = stack.enter_context(SiteLink([machine.s3_port]))
        with running_drives(machine, old) as drives:
            node = drives.nodes[0]
            run_json(node, "cluster", "set", "erasure-after", "1s")
            identities = Identities("released", node, new_issuer())
            history = History("past", node, **SSE_S3)
            add_mirror(node, "pulled", partner.endpoint)
            add_mirror(partner, "past", link.url)
            wait_mirrored(node, "pulled")
            wait_mirrored(partner, "past")
            wait_encoded(drives, "2+1")
            run_with_secrets(old, node, "backup", "create", backup)

        backups.succeed("backup", "verify", backup)
        cluster = stack.enter_context(backups.unstarted_node(tmp_path / "restored"))
        (node,) = cluster.nodes
        node.environment = {"SOS_MASTER_KEY": MASTER_KEY}
        result = backups.succeed("restore", backup, "--data", node.data, "--name", node.name)
        assert (result["backup_replicas"], result["backup_erasure"]) == (3, "2+1")
        cluster.start(ready_s=WAIT_S)
        link.ports = [node.s3_port]
        s3 = s3_client(node)

        identities.check_sessions_have_ended(node)
        identities.renew_sessions(node)
        for each in (identities, history):
            each.check(node)
            each.change(node)
        words = ("--bucket", "past", "--snapshot", "first", "--into", "copy")
        backups.succeed("restore", backup, *words, *backups.admin(node))
        assert state_of(s3, "copy") == history.first

        assert mirror_state(node) == "paused"
        assert state_of(s3, "pulled") == pulled
        partner_s3.put_object(Bucket="pulled", Key="small", Body=b"later")
        run_json(node, "mirror", "resume", "pulled")
        check_mirror(partner, node, "pulled")
        until(lambda: mirror_state(partner) == "stopped", "the partner sees the restore", WAIT_S)
        stop_and_verify(cluster)

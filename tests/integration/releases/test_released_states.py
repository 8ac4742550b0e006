"""This build keeps using the special states that releases have stored."""

import shutil
import sys
import time
from contextlib import contextmanager
from functools import partial

import pytest

from tests.support.cluster import backups
from tests.support.cluster.disks import blob_names, disk_flags
from tests.support.cluster.drives import Machine, voters, wait_for_replication
from tests.support.cluster.encryption import SSE_S3
from tests.support.cluster.fragments import files_of, wait_encoded
from tests.support.cluster.mirror_commands import differences, rows
from tests.support.cluster.mirror_rights import OPEN, deny_agent, named, sids
from tests.support.cluster.mirrors import Sites, no_large_body_is_sent
from tests.support.cluster.nodes import MASTER_KEY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from tests.support.cluster.objects import MIB, content, request, until
from tests.support.cluster.operator import error_code, post, run, s3_client, succeed
from tests.support.cluster.past_states import call, state_of
from tests.support.cluster.stalled_tasks import OLD
from tests.support.faults.site_link import SiteLink
from tests.support.release.erasure_drills import fragments_of
from tests.support.release.fixtures import WAIT_S, Fixture
from tests.support.release.upgrades import running_drives, stop_and_verify
from tests.support.s3.bucket_settings import put_policy

pytestmark = pytest.mark.timeout(600)


def test_blob_disk_of_0_5_0_is_taken_over(tmp_path):
    fixture = Fixture("0.5.0-disks", tmp_path)
    released = set(blob_names(tmp_path / "disk"))
    assert released
    with fixture.serving(*disk_flags(tmp_path / "disk")) as node:
        fixture.check(node)
        s3_client(node).put_object(Bucket="basics", Key="new", Body=content("new", 50_000))
        assert set(blob_names(tmp_path / "disk")) - released


@contextmanager
def serving_drives(fixture, machine, ready):
    machine.variables["SOS_ROOT_ACCESS_KEY"] = ROOT_ACCESS_KEY
    machine.variables["SOS_ROOT_SECRET_KEY"] = ROOT_SECRET_KEY
    with fixture.own_time() as clock:
        machine.variables |= clock
        with running_drives(machine, ready=ready) as drives:
            yield drives


def test_drives_of_0_6_0_open_without_one_drive_and_rebuild_it(tmp_path):
    fixture, machine = Fixture("0.6.0-drives", tmp_path), Machine(tmp_path, 3)
    machine.variables |= fixture.move_drives(machine.s3_port + 2)
    first, second, _ = machine.drives
    shutil.rmtree(first)

    with serving_drives(fixture, machine, ready=2) as drives:
        node = drives.nodes[1]
        fixture.check(node)
        for member in machine.variables["SOS_DIAL"].split(","):  # A new drive must be as listed.
            succeed(node, "member", "move", *member.split("="))
        first.mkdir()
        (first / "use-this-drive").touch()  # The recorded mount may not be this machine's.
        machine.wait_ready(3)
        s3_client(node).put_object(Bucket="encoded", Key="later", Body=content("later", MIB))
        later = state_of(s3_client(node), "encoded")
        wait_encoded(drives, "2+1")
        until(lambda: run(node, "member", "may-stop", "d2").exit_code == 0, "a rebuild", WAIT_S)

    shutil.rmtree(second)
    with serving_drives(fixture, machine, ready=2):
        fixture.check(node)
        assert state_of(s3_client(node), "encoded") == later


def test_backup_of_0_6_0_with_fragments_is_restored_onto_drives(tmp_path):
    fixture = Fixture("0.6.0-drives", tmp_path)
    (tmp_path / "new").mkdir()
    machine = Machine(tmp_path / "new", 3)
    drives = [word for drive in machine.drives for word in ("--data", drive)]
    with fixture.own_time() as clock:
        variables = machine.variables | clock | {"SOS_BACKUP_PASSPHRASE": ""}
        done = backups.run("restore", tmp_path / "backup", *drives, "--json", variables=variables)
    result = backups.output_of(done)
    assert (result["backup_replicas"], result["backup_erasure"]) == (3, "2+1")

    with serving_drives(fixture, machine, ready=3) as drives:
        fixture.check(drives.nodes[0])


@pytest.mark.long
def test_node_of_0_6_0_grows_to_three_drives(tmp_path):
    fixture, machine = Fixture("0.6.0", tmp_path), Machine(tmp_path, 3)
    machine.variables["SOS_MASTER_KEY"] = MASTER_KEY
    (tmp_path / "n1").rename(machine.drives[0])
    for drive in machine.drives[1:]:
        drive.mkdir()

    with serving_drives(fixture, machine, ready=3) as drives:
        wait_for_replication(machine, replicas=3, under_replicated_blobs=0)
        assert voters(machine) == ["d2", "d3", "n1"]
        fixture.check(drives.nodes[0], "basics", "history", "access", "identities")


def test_lost_fragments_of_0_6_0_are_rebuilt(tmp_path):
    fixture = Fixture("0.6.0-cluster", tmp_path)
    with fixture.cluster() as cluster:
        node = cluster.nodes[0]
        released = fragments_of(node)
        cluster.start(ready_s=WAIT_S)
        cluster.wait_in_sync(deadline_s=WAIT_S)
        assert released == fragments_of(node), "an upgrade replaces no fragment"

        for path in (path for blob in released for path in files_of(cluster, blob)):
            if path.is_relative_to(node.data):
                path.unlink()
        run(node, "scrub", "--now")

        wait_encoded(cluster, "2+1")
        assert released - fragments_of(node)
        fixture.check(node)


@contextmanager
def two_sites(name, directory):
    fixture = Fixture(name, directory)
    with fixture.cluster("source") as source:
        source.start(ready_s=WAIT_S)  # The source must hold its ports before others are picked.
        with SiteLink([source.nodes[0].s3_port]) as link, fixture.cluster("target") as target:
            target.start(ready_s=WAIT_S)
            yield Sites(source, target, link)
            stop_and_verify(source)
            stop_and_verify(target)


def test_mirror_of_0_6_0_continues(tmp_path):
    with two_sites("0.6.0-mirror", tmp_path) as sites:
        source, target = sites.source_s3, sites.target_s3
        with no_large_body_is_sent(sites.link):  # The target finds the body that 0.6.0 has indexed.
            rows(sites, "set", "photos", "--from", sites.link.url)
            source.copy_object(Bucket="photos", Key="copy", CopySource="photos/large")
            source.delete_object(Bucket="photos", Key="large")
            source.put_object(Bucket="photos", Key="small", Body=b"later", **SSE_S3)
            rows(sites, "wait", "photos")
        rows(sites, "verify", "photos", "--deep")
        assert state_of(target, "photos") == state_of(source, "photos")
        assert error_code(target.put_object, Bucket="photos", Key="refused") == "AccessDenied"


def test_mirror_of_0_8_0_remembers_revoked_keys_and_replaced_denies(tmp_path):
    with two_sites("0.8.0-failover", tmp_path) as sites:
        put_policy(sites.source_s3, "data", deny_agent("New"))
        sites.add("data", "--adopt")
        rows(sites, "wait", "data")
        assert named(differences(sites, "promote", "data", "--yes")[OPEN]) == {"KEYOFAPP"}
        assert sids(sites.target_s3) == ["New"]


def test_rollback_of_0_7_0_ends_and_its_cancelled_fork_stays_cancelled(tmp_path):
    fixture = Fixture("0.7.0-tasks", tmp_path)
    with fixture.serving() as node:
        progress = partial(call, node, "GET", "stalled", fixture.manifest["task_query"])
        until(lambda: progress()["state"] == "done", "the rollback ends", WAIT_S)
        s3 = s3_client(node)
        assert {key: state[0] for key, state in state_of(s3, "stalled").items()} == OLD
        assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["stalled"]


@pytest.mark.skipif(sys.platform != "linux", reason="other systems always sync")
def test_catalog_of_0_8_0_that_a_power_cut_tore_is_verified_and_restored(tmp_path):
    fixture = Fixture("0.8.0-torn", tmp_path)
    assert backups.succeed("verify", tmp_path / "n1")["clean"]
    with fixture.serving() as node:
        fixture.check(node)


def test_hold_and_lifecycle_scan_of_0_8_0_continue(tmp_path):
    fixture = Fixture("0.8.0-scan-and-hold", tmp_path)
    narrowing = fixture.manifest["narrowing"]
    with fixture.serving(SOS_TEST_SWEEP_PERIOD_S="0.02") as node:
        assert (node.status()["backups_running"], node.status()["objects"]) == (1, 1002)
        assert post(node, "/backup/narrow", **narrowing).status == 200
        later = narrowing | {"index": narrowing["index"] + 1}
        assert post(node, "/backup/narrow", **later).status == 409

        fixture.clock_file.write_text(str(fixture.offset_s + 3 * 86_400))

        until(lambda: node.status()["objects"] == 1, "the objects expire", WAIT_S)


def test_mark_of_a_fast_clock_of_0_8_0_is_repaired(tmp_path):
    def create_at(name, at_ms):
        query = f"at-ms={at_ms}&name={name}&sos-snapshots="
        return request(node, "PUT", "/www", query=query).status

    def next_second_ms():
        second = int(time.time()) + 1
        until(lambda: time.time() >= second, "the next second", WAIT_S)
        return second * 1000

    fixture = Fixture("0.8.0-fast-clock", tmp_path)
    with fixture.serving() as node:
        until(lambda: create_at("after", next_second_ms()) == 200, "the repair", WAIT_S)
        assert create_at("before", fixture.manifest["unmarked_ms"]) == 400

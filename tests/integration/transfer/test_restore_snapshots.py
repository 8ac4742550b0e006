"""Backups, restores and damage reports cover the objects that only a bucket's history holds."""

import shutil
from types import SimpleNamespace

import pytest

from sos.catalog.store.reading.past_rows import TURN_KEYS
from tests.support.cluster.backups import unstarted_node
from tests.support.cluster.nodes import REPOSITORY, Cluster
from tests.support.cluster.objects import blob_file, blobs_on_disk, content, until
from tests.support.cluster.operator import s3_client
from tests.support.cluster.past_states import (
    LONG_KEY,
    call,
    state_of,
    take_snapshot,
    write_generation,
)
from tests.support.cluster.restores import admin_of, back_up, damaged_copy, sos, sos_json, versions

ALIAS = "data--one-s3alias"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """In ``data``, two snapshots hold the first objects, and only the window holds the second."""
    directory = tmp_path_factory.mktemp("site")
    with Cluster(directory, count=1) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        s3 = s3_client(node)
        s3.create_bucket(Bucket="data")
        take_snapshot(node, "data", "empty")
        call(node, "PUT", "data", "keep-s=86400&sos-history=")
        first = write_generation(s3, "data", "first")
        site = SimpleNamespace(node=node, s3=s3, first=first, backup=directory / "backup")
        site.past, site.first_blobs = state_of(s3, "data"), blobs_on_disk(node)
        take_snapshot(node, "data", "one")
        take_snapshot(node, "data", "two")
        site.second = write_generation(s3, "data", "second")
        write_generation(s3, "data", "third")
        take_snapshot(node, "data", "three")

        s3.create_bucket(Bucket="versions")
        s3.put_bucket_versioning(Bucket="versions", VersioningConfiguration={"Status": "Enabled"})
        for key in ("kept", "changed", "deleted") * 2:
            s3.put_object(Bucket="versions", Key=key, Body=b"old")
        s3.delete_object(Bucket="versions", Key="deleted")
        take_snapshot(node, "versions", "one")
        s3.put_object(Bucket="versions", Key="changed", Body=b"new")
        back_up(node, site.backup)
        yield site


def restore_words(site, bucket, into, *flags):
    where = ("--bucket", bucket, "--into", into)
    return "restore", site.backup, *where, *flags, *admin_of(site.node)


def test_bucket_is_restored_as_a_snapshot_shows_it(site):
    words = restore_words(site, "data", "past", "--snapshot", "one")
    assert sos_json(*words, "--prefix", "l")["restored_count"] == 2
    rest = sos_json(*words)
    assert (rest["snapshot"], rest["present_count"], rest["restored_count"]) == ("one", 2, 3)
    assert state_of(site.s3, "past") == site.past


def test_snapshot_of_a_versioned_bucket_gives_one_version_of_each_object(site):
    report = sos_json(*restore_words(site, "versions", "flat", "--snapshot", "one"))
    assert {one["aspect"] for one in report["protection_differences"]} == {"history", "versions"}
    listing = site.s3.list_object_versions(Bucket="flat")
    assert [row["Key"] for row in listing["Versions"]] == ["changed", "kept"]
    assert "DeleteMarkers" not in listing
    assert state_of(site.s3, "flat") == state_of(site.s3, "versions--one-s3alias")


def test_snapshot_is_restored_after_many_of_its_keys_have_changed(site, tmp_path):
    s3 = site.s3
    s3.create_bucket(Bucket="many")
    keys = [f"{number:03}" for number in range(2 * TURN_KEYS)]
    for key in keys:
        s3.put_object(Bucket="many", Key=key, Body=b"old")
    past = state_of(s3, take_snapshot(site.node, "many", "one"))
    s3.delete_objects(Bucket="many", Delete={"Objects": [{"Key": key} for key in keys]})
    for key in (keys[-1], "added"):
        s3.put_object(Bucket="many", Key=key, Body=b"new")
    back_up(site.node, tmp_path / "backup")

    where = ("--bucket", "many", "--snapshot", "one", "--into", "many-past")
    sos_json("restore", tmp_path / "backup", *where, *admin_of(site.node))
    assert state_of(s3, "many-past") == past


def test_bucket_restore_says_that_it_leaves_the_snapshots_out(site):
    assert "--snapshot" in sos(*restore_words(site, "data", "present")).stdout
    assert state_of(site.s3, "present") == state_of(site.s3, "data")


@pytest.mark.parametrize("name", ["four", "x" * 600])
def test_unknown_snapshot_is_refused_with_the_known_names(site, name):
    done = sos(*restore_words(site, "data", "never", "--snapshot", name))
    assert done.returncode == 2
    assert "empty, one, two, three" in done.stderr
    assert "never" not in [row["Name"] for row in site.s3.list_buckets()["Buckets"]]


def test_damage_in_a_backup_is_named_with_its_snapshots(site, tmp_path):
    keys = ("small", "parts", LONG_KEY)
    bodies = [site.second["large"], *(site.first[key] for key in keys)]
    backup = damaged_copy(site.backup, tmp_path / "backup", *bodies)
    expected = {"large": []} | {key: ["one", "two"] for key in keys}

    with unstarted_node(tmp_path / "new") as cluster:
        (node,) = cluster.nodes
        omitted = sos_json("restore", backup, "--data", node.data, "--skip-damaged")["omitted"]
        assert {row["key"]: row["snapshots"] for row in omitted} == expected
        cluster.start()
        s3 = s3_client(node)
        assert s3.get_object(Bucket=ALIAS, Key="large")["Body"].read() == site.first["large"]
        write_generation(s3, "data", "restored")
        assert state_of(s3, "data--three-s3alias") == state_of(site.s3, "data")

    found = sos_json("backup", "verify", backup, code=1)["damaged_objects"]
    assert {row["key"]: row["snapshots"] for row in found} == expected
    assert "in the snapshots one, two" in sos("backup", "verify", backup).stdout


def test_lost_blobs_of_a_snapshot_are_named_and_restored(site, tmp_path):
    admin = admin_of(site.node)
    for blob in site.first_blobs:
        blob_file(site.node, blob).unlink()
    (row,) = sos_json("scrub", "--now", *admin, code=1)["nodes"]
    assert sorted(row["damaged_objects"]) == [
        f"data/{key} (in the snapshots one, two)" for key in ("large", LONG_KEY, "parts")
    ]

    damaged = damaged_copy(site.backup, tmp_path / "backup", site.first["parts"])
    (left,) = sos_json("restore", damaged, "--missing", *admin, code=1)["omitted"]
    assert (left["key"], left["snapshots"]) == ("parts", ["one", "two"])
    assert sos_json("restore", site.backup, "--missing", *admin)["restored_count"] == 1
    assert state_of(site.s3, ALIAS) == site.past


def stalling_program(directory):
    """Return a copy of SOS whose tasks stop after the first steps, of two keys each."""
    shutil.copytree(REPOSITORY / "sos", directory / "sos")
    for module, line in (
        ("catalog/rules/history/task_steps.py", "STEP_ROWS_MAX = 2"),
        ("cluster/schedulers/history_steps.py", "HistorySteps._due = lambda *_: []"),
    ):
        path = directory / "sos" / module
        path.write_text(f"{path.read_text()}{line}\n")
    return directory


@pytest.mark.long
def test_backup_during_a_rollback_and_a_fork_restores_no_half_state(tmp_path):
    backup = tmp_path / "backup"
    with Cluster(tmp_path, count=1) as cluster:
        (node,) = cluster.nodes
        node.program = stalling_program(tmp_path / "program")
        cluster.start()
        s3 = s3_client(node)
        s3.create_bucket(Bucket="data")
        s3.put_bucket_versioning(Bucket="data", VersioningConfiguration={"Status": "Enabled"})
        for key in "abcdefgh":
            s3.put_object(Bucket="data", Key=key, Body=content(key, 100))
        past = state_of(s3, take_snapshot(node, "data", "one"))
        s3.delete_object(Bucket="data", Key="b")
        for key in "cz":
            s3.put_object(Bucket="data", Key=key, Body=b"new")
        before = versions(s3, "data", with_ids=False)
        for query in ("sos-fork=&target=fork", "sos-rollback="):
            task = call(node, "POST", "data", f"snapshot=one&{query}")
            assert task["state"] == "applying"
            assert task["restored"]
        back_up(node, backup)

    with unstarted_node(tmp_path / "new") as cluster:
        (node,) = cluster.nodes
        sos_json("restore", backup, "--data", node.data)
        cluster.start()
        until(lambda: not call(node, "GET", "data", "sos-snapshots=")["tasks"], "tasks end", 90)
        s3 = s3_client(node)
        assert state_of(s3, "data") == state_of(s3, "fork") == past
        sos_json("restore", backup, "--bucket", "data", "--into", "copy", *admin_of(node))
        assert versions(s3, "copy", with_ids=False) == before

    damaged = damaged_copy(backup, tmp_path / "damaged", content("a", 100))
    omitted = sos_json("restore", damaged, "--data", tmp_path / "refused", code=1)["omitted"]
    found = sos_json("backup", "verify", damaged, code=1)["damaged_objects"]
    assert [row["bucket"] for row in omitted + found] == ["data", "fork"] * 2

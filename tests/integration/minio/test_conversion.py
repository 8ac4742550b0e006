"""`sos minio server` on volumes that real MinIO releases wrote."""

import json
import os
import re
import shlex
import shutil
import subprocess
from datetime import UTC, datetime

import pytest

from sos.admin.client import request_json
from sos.net.address import Address
from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.objects import until
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.faults.points import armed
from tests.support.s3.conversion import (
    Server,
    add_identities,
    assert_serves,
    fill_small,
    keys,
    minio_files,
    rights,
    sos,
    stopped_volume,
    write_dog,
)
from tests.support.s3.minio import request, run_script, serve_minio
from tests.support.s3.minio_volumes import (
    NEWEST,
    RELEASES,
    content,
    fill_rich,
    program,
    record,
)


@pytest.mark.parametrize("drive_count", [1, pytest.param(4, marks=pytest.mark.long)])
@pytest.mark.parametrize("release", RELEASES)
def test_sos_serves_what_minio_served_and_minio_still_does(tmp_path, release, drive_count):
    granted = {}

    def fill(store):
        fill_rich(store)
        add_identities(store, tmp_path)
        granted.update(rights(store))

    written = stopped_volume(tmp_path, fill, release, drive_count)
    assert (granted[""], granted["limited"][:2]) == ([403, 200], ["ok", "AccessDenied"])
    before, server = minio_files(written.drives), Server(tmp_path, written.drives)
    with server.serving(MINIO_DEFAULT_BUCKETS="locked") as s3:
        assert_serves(s3, written)
        assert rights(server.store) == granted
        s3.put_object(Bucket="plain", Key="later", Body=content(100_000))
    assert minio_files(written.drives) == before
    with serve_minio(tmp_path, program=program(release), drives=written.drives) as minio:
        assert record(minio.client()) == written.served
        until(lambda: rights(minio) == granted, "MinIO has loaded its users", 30)
    with server.serving() as s3:  # MinIO has only done its housekeeping.
        assert s3.get_object(Bucket="plain", Key="later")["Body"].read() == content(100_000)


def test_a_converted_volume_works_before_and_after_the_advised_cleanup(tmp_path):
    (data,) = stopped_volume(tmp_path, fill_small).drives
    server = Server(tmp_path, [data])
    with server.serving() as s3:
        _, *cleanup = shlex.split(server.advice("sos minio cleanup"))
        assert str(server.admin_port) in (data / ".sos/addresses").read_text()
        assert "photos" in sos("bucket", "list", SOS_DATA=str(data)).stdout
        s3.delete_bucket(Bucket="empty")
    (data / "fresh").mkdir()
    with server.serving() as s3:
        assert list(record(s3)) == ["fresh", "photos"]
        assert "kept 0 items" in sos(*cleanup).stdout
        assert keys(s3) == ["cat", "cat"]
    assert sorted(os.listdir(data)) == [".sos", "fresh"]
    assert sos("verify", data).returncode == 0


def test_a_conversion_answers_only_its_probes_and_survives_interruptions(tmp_path):
    written = stopped_volume(tmp_path, fill_small)
    server = Server(tmp_path, written.drives)
    with server.paused("import.bucket_created") as (process, _):
        paths = ("/_sos/healthz", "/_sos/readyz", "/minio/health/live", "/photos/cat")
        assert list(map(server.status, paths)) == [200, 503, None, None]
        assert request(server.admin_port, "GET", "/healthz").status == 200
        for command in ("status", "doctor"):
            done = sos(command, f"--admin=127.0.0.1:{server.admin_port}")
            assert done.returncode == 1
            assert "converting or checking MinIO's volume" in done.stdout + done.stderr
            assert "is the node running" not in done.stdout
        until(lambda: " s: listing empty" in server.log, "a line of progress", 30)
        process.terminate()
    assert process.returncode == 0
    assert "Traceback" not in server.log
    ports = (
        f"--{name}=127.0.0.1:{server.port + i}" for i, name in enumerate(("s3", "admin", "listen"))
    )
    assert "unfinished conversion" in sos("serve", written.drives[0] / ".sos", *ports).stderr
    for point in ("import.stored", "convert.before_finish"):
        with server.paused(point) as (process, _):
            assert "cleanup" not in server.log
            process.kill()
            process.wait()
    with server.serving() as s3:
        assert_serves(s3, written)


def test_lifecycle_rules_wait_for_the_end_of_the_conversion(tmp_path):
    def fill(store):
        s3 = store.client()
        for bucket in ("logs", "photos"):
            s3.create_bucket(Bucket=bucket)
            s3.put_object(Bucket=bucket, Key="old")
        past = {"Date": datetime(2020, 1, 1, tzinfo=UTC)}
        rules = {"Rules": [{"Status": "Enabled", "Filter": {"Prefix": ""}, "Expiration": past}]}
        s3.put_bucket_lifecycle_configuration(Bucket="logs", LifecycleConfiguration=rules)

    with serve_minio(tmp_path, program=program(NEWEST)) as minio:
        fill(minio)
    server = Server(tmp_path, [tmp_path / "drive"])
    often, pause = {"SOS_TEST_SWEEP_PERIOD_S": "0.02"}, tmp_path / "pause"
    with server.process(
        SOS_FAILPOINTS=armed(f"import.bucket_created=pause:{pause}:2"), **often
    ) as process:
        server.wait(process, lambda: server.log.count(" s: listing photos") >= 2)
        process.kill()
    with server.serving(**often) as s3:
        assert "logs: copied 0 versions (0 B), 1 unchanged" in server.log
        until(lambda: not s3.list_objects_v2(Bucket="logs")["KeyCount"], "the rule acts", 60)


def test_later_writes_of_minio_stop_the_start_until_one_side_is_chosen(tmp_path):
    server = Server(tmp_path, stopped_volume(tmp_path, fill_small).drives)
    with server.serving() as s3:
        s3.put_object(Bucket="photos", Key="bird")
    stopped_volume(tmp_path, write_dog)
    assert "1 change ('objects of photos')" in server.refusal()
    for variables in ({"SOS_IGNORE_MINIO_WRITES": "true"}, {}):
        with server.serving(**variables) as s3:
            assert keys(s3) == ["bird", "cat", "cat"]

    def administer(store):
        alias = f"http://{store.access_key}:{store.secret_key}@127.0.0.1:{store.port}"
        script = "mc rb old/empty; mc admin user add old new new-secret"
        run_script(script, tmp_path, {"MC_HOST_old": alias})

    written = stopped_volume(tmp_path, administer)
    assert "2 changes ('identities', 'settings of empty')" in server.refusal()
    subprocess.run(["sh", "-c", server.advice("mv")], check=True)
    with server.serving() as s3:
        assert_serves(s3, written)


def test_a_minio_that_runs_during_the_conversion_stops_it(tmp_path):
    server = Server(tmp_path, stopped_volume(tmp_path, fill_small).drives)
    with server.paused("import.stored") as (process, pause):
        written = stopped_volume(tmp_path, write_dog)
        pause.unlink()
        assert process.wait(60) != 0
    assert "MinIO is running" in server.log
    assert "since the conversion began" in server.refusal("--accept-loss")
    subprocess.run(["sh", "-c", server.advice("mv")], check=True)
    with server.serving() as s3:
        assert_serves(s3, written)


def test_an_idle_minio_on_the_volume_stops_the_start(tmp_path):
    with serve_minio(tmp_path, program=program(NEWEST)) as minio:
        fill_small(minio)
        assert re.search("MinIO.* running", Server(tmp_path, [tmp_path / "drive"]).refusal())


def test_damage_stops_every_start_until_the_loss_is_accepted(tmp_path):
    (data,) = stopped_volume(tmp_path, fill_small).drives
    (part,) = data.glob("photos/cat/*/part.1")
    part.write_bytes(part.read_bytes()[:-4] + b"oops")
    server = Server(tmp_path, [data])
    for _ in range(2):
        assert re.search("(?s)photos 'cat'.*--accept-loss", server.refusal())
    (data / ".minio.sys/buckets/empty/.metadata.bin/xl.meta").write_bytes(b"oops")
    assert re.search("(?s)empty: the whole bucket.*--accept-loss", server.refusal())
    with server.serving(SOS_ACCEPT_LOSS="true") as s3:
        assert [version.size_bytes for version in record(s3)["photos"]] == [1]
        assert "the only copy" in server.log
    losses = map(json.loads, (data / ".sos/.conversion/losses.jsonl").read_text().splitlines())
    assert [(row["bucket"], row["key"]) for row in losses] == [("empty", None), ("photos", "cat")]


def test_compressed_objects_and_lack_of_space_are_found_before_anything_is_copied(tmp_path):
    def fill(store):
        fill_small(store)
        store.client().put_object(Bucket="photos", Key="notes.txt", Body=bytes(100_000))

    (data,) = stopped_volume(tmp_path, fill, settings={"MINIO_COMPRESSION_ENABLE": "on"}).drives
    server = Server(tmp_path, [data])
    assert re.search("notes.txt.*compress", server.refusal())
    reserve = str(shutil.disk_usage(data).total)
    assert "is free" in server.refusal("--accept-loss", SOS_TEST_DISK_RESERVE_BYTES=reserve)
    assert not any(path.is_file() for path in (data / ".sos").rglob("*"))


@pytest.mark.long
def test_a_drive_of_a_converted_store_can_be_replaced(tmp_path):
    written = stopped_volume(tmp_path, fill_small, drive_count=4)
    server, replaced = Server(tmp_path, written.drives), written.drives[0]
    drives = f"{tmp_path}/drive{{1...4}}"
    with server.serving() as s3:
        replaced.rename(tmp_path / "failed")
        replaced.mkdir()
        until((replaced / ".sos/addresses").exists, "the new drive runs", 90)
        until(lambda: sos("status", "--data", drives).returncode == 0, "the store is healthy", 90)
        assert_serves(s3, written)  # This reads the map of version ids from the new drive.
    with server.serving() as s3:
        assert_serves(s3, written)
    assert sos("verify", drives).returncode == 0
    assert "needs no recovery" in sos("recover", drives).stderr


@pytest.mark.long
def test_a_drive_that_missed_the_end_does_not_repeat_the_conversion(tmp_path):
    def fill(store):
        fill_small(store)
        write_dog(store)

    written = stopped_volume(tmp_path, fill, drive_count=4)
    server = Server(tmp_path, written.drives)
    late = written.drives[3]
    with server.paused("import.stored") as (process, _):
        process.kill()
        process.wait()
    late.rename(tmp_path / "unmounted")
    late.mkdir()
    with server.serving() as s3:
        dog = s3.head_object(Bucket="photos", Key="dog")["VersionId"]
        s3.delete_object(Bucket="photos", Key="dog", VersionId=dog)
    late.rename(tmp_path / "mount point")
    (tmp_path / "unmounted").rename(late)
    with server.serving() as s3:
        assert keys(s3) == ["cat", "cat"]
        until((late / ".sos/.conversion/README").exists, "the drive has the results", 90)
    assert "to convert" not in server.log
    assert (late / ".sos/.conversion/version-ids.jsonl").read_text().count("\n") == 3


def test_a_converted_store_grows_and_names_its_drives_as_they_were_given(tmp_path):
    (first,) = stopped_volume(tmp_path, fill_small).drives
    server = Server(tmp_path, drives := [first, tmp_path / "second", tmp_path / "third"])
    admin = ("--data", first, f"--admin=127.0.0.1:{server.admin_port}")
    server.drives = [first]
    with server.serving():
        write_dog(server.store)
    for drive in drives[1:]:
        drive.mkdir()
    names = ("s3", "admin", "listen")
    ports = [f"--{name}=127.0.0.1:{server.port + i}" for i, name in enumerate(names)]
    refusal = sos("serve", *drives, *ports).stderr
    assert f"{first} holds a converted store: use `sos minio server`" in refusal

    def has_grown():
        status = request_json(Address(host="127.0.0.1", port=server.admin_port), "GET", "/status")
        return sum(row["voter"] and row["in_sync"] for row in status["members"]) == len(drives)

    server.drives = drives
    with server.serving(MINIO_PROMETHEUS_AUTH_TYPE="public"):
        until(has_grown, "every drive votes and has all data", 90)
    drives[1].rename(tmp_path / "unmounted")
    with server.serving() as s3:
        assert keys(s3) == ["cat", "cat", "dog"]
        for command in ("status", "doctor"):
            shown = " ".join(sos(command, *admin, COLUMNS="500").stdout.split())
            assert f"mount the drive at {drives[1]} again" in shown
            assert "/.sos" not in shown
        rows = json.loads(sos("disk", "list", "--json", *admin).stdout)
        paths = {row["drive_path"]: row["path"] for row in rows}
        assert paths == {str(drive): f"{drive}/.sos/blobs" for drive in drives}
        for path in (first, first / ".sos"):
            assert "names no drive" not in sos("disk", "retire", "--cancel", path, *admin).stderr
    assert f"{drives[1]} does not exist" in server.log


def test_a_store_of_0_9_0_opens_as_before_even_beside_files_of_minio(tmp_path):
    server = Server(tmp_path, [data := tmp_path / "data"])
    server.tree = checkout(RELEASE_0_9_0, tmp_path)
    with server.serving() as s3:
        fill_small(server.store)
        served = record(s3)
    (data / ".minio.sys").mkdir()
    (data / ".minio.sys/format.json").touch()
    server.tree = REPOSITORY
    with server.serving() as s3:
        assert record(s3) == served
    assert not (data / ".sos").exists()


def test_a_misplaced_volume_does_not_start_an_empty_store(tmp_path):
    (data,) = stopped_volume(tmp_path / "parent", fill_small).drives
    shutil.copytree(data / "photos", tmp_path / "copy/photos")  # `cp -r data/*` skips .minio.sys.
    for wrong in (data.parent, tmp_path / "copy"):
        before, server = os.listdir(wrong), Server(tmp_path, [wrong])
        with server.process() as process:
            until(lambda s=server, p=process: p.poll() or s.status("/"), "the outcome", 120)
        assert "has no .minio.sys" in server.log
        assert (process.returncode, os.listdir(wrong)) == (2, before)

"""The volume reader returns what real MinIO serves from the same drives."""

import base64
import errno
import hashlib
import os
import shutil
from itertools import combinations

import pytest

from sos.base.limits import KIB, MIB
from sos.minio.volume import bodies
from sos.minio.volume.model import FilesystemMode, Problem, Unreadable, VolumeError
from sos.minio.volume.reader import Volume
from tests.support.cluster.objects import until
from tests.support.s3.minio import run_script, serve_minio
from tests.support.s3.minio_volumes import (
    NEWEST,
    RELEASES,
    Served,
    content,
    make_volume,
    program,
    put_parts,
    record,
)


def as_served(volume, version):
    body = b"".join(volume.read(version))
    same = ("key", "version_id", "is_marker", "size_bytes", "etag", "headers", "checksums", "tags")
    return Served(
        **{name: getattr(version, name) for name in same},
        modified_ms=version.modified_ns // 10**6,
        sha256="" if version.is_marker else hashlib.sha256(body).hexdigest(),
    )


def assert_reads(drives, served):
    volume = Volume(drives)
    assert volume.buckets() == list(served)
    for bucket, expected in served.items():
        found = [as_served(volume, one) for versions in volume.walk(bucket) for one in versions]
        assert [one.key for one in found] == [one.key for one in expected]
        for ours, theirs in zip(found, expected, strict=True):
            assert ours == theirs


@pytest.mark.parametrize("drive_count", [1, 4])
@pytest.mark.parametrize("release", RELEASES)
def test_reader_returns_what_minio_serves(tmp_path, release, drive_count, monkeypatch):
    monkeypatch.delattr(bodies, "highway_hash")  # An intact volume does not need the slow hash.
    written = make_volume(tmp_path, release, drive_count)
    if release < "2024.12":  # These releases store a checksum of parts, but GET omits it.
        digest = hashlib.sha256(hashlib.sha256(content(1000)).digest()).digest()
        (served,) = (one for one in written.served["plain"] if one.key == "parts/one")
        served.checksums["x-amz-checksum-sha256"] = f"{base64.b64encode(digest).decode()}-1"
    assert_reads(written.drives[::-1], written.served)
    assert b"Enabled" in Volume(written.drives).read_system("buckets/versioned/.metadata.bin")


def fill_small(store):
    s3 = store.client()
    s3.create_bucket(Bucket="data")
    s3.put_object(Bucket="data", Key="inline", Body=content(1001))
    s3.put_object(Bucket="data", Key="large", Body=content(MIB + 77))
    put_parts(s3, "data", "parts", {3: 5 * KIB})


@pytest.fixture(scope="module")
def small(tmp_path_factory):
    return make_volume(tmp_path_factory.mktemp("small"), drive_count=4, fill=fill_small)


@pytest.fixture
def drives(small, tmp_path):
    return [shutil.copytree(drive, tmp_path / drive.name) for drive in small.drives]


def flip(path, at=-1):
    data = bytearray(path.read_bytes())
    data[at] ^= 1
    path.write_bytes(data)


def shard_files(drive):
    return [drive / "data/inline/xl.meta", *drive.glob("data/*/*/part.*")]


def problems(drives):
    """Read the bucket ``data``, and return each key's problem."""
    volume, found = Volume(drives), {}
    for item in volume.walk("data"):
        if isinstance(item, Unreadable):
            found[item.key] = item.problem
            continue
        version, received = item[0], 0
        try:
            for block in volume.read(version):
                received += len(block)
            found[version.key] = None
        except Unreadable as error:
            found[error.key] = error.problem
        assert (received == version.size_bytes) == (found[version.key] is None)
    return found


def mc(store, home, script):
    host = f"http://{store.access_key}:{store.secret_key}@127.0.0.1:{store.port}"
    run_script(script, home, {"MC_HOST_m": host})


ALL_DAMAGED = dict.fromkeys(("inline", "large", "parts"), Problem.DAMAGED)
DAMAGE = {"flipped": flip, "deleted": os.unlink, "truncated": lambda path: os.truncate(path, 40)}


@pytest.mark.parametrize("pair", list(combinations(range(4), 2)), ids=str)
@pytest.mark.parametrize("damage", DAMAGE)
def test_parity_covers_any_two_drives(small, drives, pair, damage):
    for number in pair:
        for path in shard_files(drives[number]):
            DAMAGE[damage](path)
    assert_reads(drives, small.served)


@pytest.mark.parametrize("count", [3, 4])
@pytest.mark.parametrize("damage", ["flipped", "truncated"])
def test_damage_beyond_parity_is_named(drives, count, damage):
    for drive in drives[:count]:
        for path in shard_files(drive):
            DAMAGE[damage](path)
    assert problems(drives) == ALL_DAMAGED


def test_empty_folder_stands_for_a_lost_drive(small, drives):
    with pytest.raises(VolumeError, match=r"is 4, not 3: .* an empty folder"):
        Volume(drives[1:])
    for drive in drives[:2]:
        shutil.rmtree(drive)
        drive.mkdir()
    assert_reads(drives, small.served)
    shutil.rmtree(drives[2] / "data/large")
    assert problems(drives)["large"] is Problem.DAMAGED


def test_drive_that_is_being_healed_does_not_vote_for_a_deletion(drives):
    for drive in drives[:3]:
        shutil.rmtree(drive / "data/large")
    assert "large" not in problems(drives)
    (drives[0] / ".minio.sys/buckets/.healing.bin").touch()
    assert problems(drives)["large"] is Problem.DAMAGED


def test_wrong_drives_are_refused(drives, tmp_path):
    with pytest.raises(VolumeError, match="the same drive"):
        Volume([drives[1], *drives[1:]])
    with pytest.raises(VolumeError, match="No such file"):
        Volume([tmp_path / "typo", *drives[1:]])
    path = drives[0] / ".minio.sys/format.json"
    other = path.read_text().replace('"id":"', '"id":"0')
    for text, message in ((other, "different"), ("[", "invalid"), ('{"format":"x"}', "unknown")):
        path.write_text(text)
        with pytest.raises(VolumeError, match=message):
            Volume(drives)
    path.write_text('{"format":"fs"}')
    with pytest.raises(FilesystemMode):
        Volume(drives[:1])


def test_stale_drive_brings_nothing_back(tmp_path):
    def fill(store):
        fill_small(store)
        s3 = store.client()
        s3.create_bucket(Bucket="gone")
        s3.create_bucket(Bucket="kept", ObjectLockEnabledForBucket=True)
        name = {"Bucket": "kept", "Key": "key"}
        old = s3.put_object(**name, Body=b"old")
        s3.put_object(**name, Body=b"new")
        marker = s3.delete_object(**name)
        for folder in tmp_path.glob("drive?/[!.]*"):
            shutil.copytree(folder, tmp_path / "stale" / folder.relative_to(tmp_path))
        for version in (old, marker):
            s3.delete_object(**name, VersionId=version["VersionId"])
        s3.put_object_legal_hold(**name, LegalHold={"Status": "ON"})
        s3.delete_bucket(Bucket="gone")
        s3.delete_object(Bucket="data", Key="inline")
        s3.put_object(Bucket="data", Key="large", Body=b"replaced")
        s3.put_object(Bucket="data", Key="new", Body=b"new")

    written = make_volume(tmp_path, drive_count=4, fill=fill)
    for drive in written.drives:
        stale = tmp_path / "stale" / drive.name
        shutil.copytree(drive / ".minio.sys", stale / ".minio.sys")
        assert_reads([stale, *set(written.drives) - {drive}], written.served)


@pytest.mark.parametrize(
    "pattern", ["", "/large", "/large/xl.meta", "/large/*-*", "/large/*/part.1"]
)
def test_link_is_named_and_not_followed(drives, pattern):
    for drive in drives:
        (path,) = drive.glob(f"data{pattern}")
        path.symlink_to(path.rename(drive.with_suffix(".outside")))
    assert problems(drives)["large" if pattern else ""] is Problem.LINK


def test_folder_that_cannot_be_opened_is_an_error(drives, monkeypatch):
    def deny(name, *arguments, real=os.open, **options):
        if name == "large":
            raise PermissionError(errno.EACCES, "Permission denied")
        return real(name, *arguments, **options)

    monkeypatch.setattr(os, "open", deny)  # File modes do not stop root.
    with pytest.raises(VolumeError, match=r"data/large.*Permission denied"):
        problems(drives)


def test_legacy_object_is_named(drives):
    for drive in drives:
        (drive / "data/large/xl.meta").rename(drive / "data/large/xl.json")
    assert problems(drives) == {"inline": None, "large": Problem.LEGACY, "parts": None}


@pytest.mark.parametrize("release", RELEASES[1:])  # The oldest release still writes MD5s.
def test_bodies_with_random_etags_are_verified(tmp_path, release, monkeypatch):
    def fill(store):
        fill_small(store)
        s3 = store.client()
        s3.create_bucket(Bucket="sizes")
        for size in range(34):  # The hash treats each length of the last 32 bytes differently.
            s3.put_object(Bucket="sizes", Key=str(size), Body=content(size))

    written = make_volume(tmp_path, release, fill=fill, flags=["--no-compat"])
    assert written.served["data"][0].etag != hashlib.md5(content(1001)).hexdigest()
    assert_reads(written.drives, written.served)
    monkeypatch.delattr(bodies, "highway_hash")  # A retry does not wait for the slow hash again.
    assert_reads(written.drives, written.served)
    monkeypatch.undo()
    drive = written.drives[0].rename(tmp_path / "damaged")
    for path in shard_files(drive):
        flip(path)
    assert problems([drive]) == ALL_DAMAGED


def test_all_sets_of_all_pools_are_read(tmp_path):
    pools = [tmp_path / "a{1...10}", tmp_path / "b{1...5}"]
    settings = {"MINIO_ERASURE_SET_DRIVE_COUNT": "5"}
    with serve_minio(tmp_path, settings, program=program(NEWEST), drives=pools) as store:
        fill_small(store)
        s3 = store.client()
        while not all(any(tmp_path.glob(f"{one}/data/*")) for one in ("a1", "a6", "b1")):
            s3.put_object(Bucket="data", Key=os.urandom(8).hex(), Body=content(100))
        served = record(s3)
    for pool in "ab":
        with pytest.raises(VolumeError, match="2 pools, not 1"):
            Volume(list(tmp_path.glob(f"{pool}*")))
    assert_reads(list(tmp_path.glob("[ab]*")), served)
    for folder in list(tmp_path.glob("[ab][1267]/data")):
        shutil.rmtree(folder)
    assert_reads(list(tmp_path.glob("[ab]*")), served)


@pytest.mark.parametrize("release", [RELEASES[0], NEWEST])
def test_encrypted_and_compressed_objects_are_named(tmp_path, release):
    def fill(store):
        s3 = store.client()
        s3.create_bucket(Bucket="data")
        s3.put_object(Bucket="data", Key="secret", Body=b"text", ServerSideEncryption="AES256")
        s3.put_object(Bucket="data", Key="log.txt", Body=b"text" * 9000)

    settings = {"MINIO_KMS_SECRET_KEY": f"key:{'A' * 43}=", "MINIO_COMPRESSION_ENABLE": "on"}
    written = make_volume(tmp_path, release, fill=fill, settings=settings)
    assert problems(written.drives) == {"log.txt": Problem.COMPRESSED, "secret": Problem.ENCRYPTED}
    (version,) = Volume(written.drives).versions("data", "secret")
    assert str(version.unreadable).startswith("'data/secret' is encrypted")


def test_tiered_object_is_named_and_pending_deletions_stay_deleted(tmp_path):
    def fill(store):
        s3 = store.client()
        with serve_minio(tmp_path / "remote") as remote:
            mc(remote, tmp_path, "mc mb m/cold; mc mb --with-versioning m/replica")
            user, secret = remote.access_key, remote.secret_key
            script = f"""
                mc mb m/data
                mc ilm tier add minio m COLD --endpoint {remote.endpoint} --bucket cold \\
                    --access-key {user} --secret-key {secret}
                mc ilm rule add m/data --transition-days 0 --transition-tier COLD
                mc mb --with-versioning m/replicated
                mc replicate add m/replicated --replicate delete,delete-marker \\
                    --remote-bucket http://{user}:{secret}@127.0.0.1:{remote.port}/replica
            """
            mc(store, tmp_path, script)
            name = {"Bucket": "replicated", "Key": "key"}
            s3.put_object(**name, Body=b"kept")
            name["VersionId"] = s3.put_object(**name, Body=b"deleted")["VersionId"]
            until(
                lambda: s3.head_object(**name)["ReplicationStatus"] == "COMPLETED", "replicated", 60
            )
            for key in ("deleted", "tiered"):
                s3.put_object(Bucket="data", Key=key, Body=b"text")
                until(
                    lambda key=key: "StorageClass" in s3.head_object(Bucket="data", Key=key),
                    "tiered",
                    60,
                )
        s3.delete_object(Bucket="data", Key="deleted")
        s3.delete_object(**name)
        listing = s3.list_object_versions(Bucket="replicated")
        return [one["VersionId"] for one in listing["Versions"] + listing.get("DeleteMarkers", [])]

    with serve_minio(tmp_path, program=program(NEWEST)) as store:
        listed = fill(store)
    drives = [tmp_path / "drive"]
    assert problems(drives) == {"tiered": Problem.TIERED}
    assert [one.version_id for one in Volume(drives).versions("replicated", "key")] == listed

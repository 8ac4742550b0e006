"""Backup, restore and import of encrypted objects."""

from contextlib import contextmanager

import pytest

from sos.base.crypto.key_wrapping import MasterKey
from sos.base.limits import KIB, MIB
from tests.support.cluster.backups import unstarted_node
from tests.support.cluster.encryption import BUCKET_DEFAULT, SSE_C, SSE_S3, encrypt_by_default
from tests.support.cluster.nodes import MASTER_KEY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import content
from tests.support.cluster.operator import error_code, s3_client
from tests.support.cluster.restores import admin_of, back_up, sos, sos_json
from tests.support.s3.imports import import_report

KEY_ID = MasterKey(bytes.fromhex(MASTER_KEY)).key_id
OTHER_KEY = "ab" * 32
SOURCE_KEYS = {"AWS_ACCESS_KEY_ID": ROOT_ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": ROOT_SECRET_KEY}
SUPERSET = {"SOS_S3_SUPERSET": "true"}  # Allows SSE-C over HTTP.
MODES = {"plain": {}, "s3": SSE_S3, "customer": SSE_C}
# The sizes of the parts. 16 KiB and 256 KiB are limits that only the ciphertext exceeds.
SHAPES = {
    "empty": [0],
    "inline": [100],
    "16k": [16 * KIB],
    "256k": [256 * KIB],
    "stream": [300 * KIB],
    "parts": [5 * MIB, 100],
}


@contextmanager
def serving(directory, master_key=None):
    environment = SUPERSET | ({"SOS_MASTER_KEY": master_key} if master_key else {})
    with Cluster(directory, count=1, environment=environment) as cluster:
        cluster.start()
        yield cluster.nodes[0]


def bodies_of(mode, shape):
    return [content(f"{mode}/{shape}/{at}", size) for at, size in enumerate(SHAPES[shape])]


def key_of(mode):
    return SSE_C if mode == "customer" else {}


def write(s3, bucket, mode, shape):
    where, bodies = {"Bucket": bucket, "Key": f"{mode}/{shape}"}, bodies_of(mode, shape)
    if len(bodies) == 1:
        s3.put_object(**where, Body=bodies[0], **MODES[mode])
        return
    created = s3.create_multipart_upload(**where, ChecksumAlgorithm="SHA256", **MODES[mode])
    where |= {"UploadId": created["UploadId"], **key_of(mode)}
    parts = []
    for number, body in enumerate(bodies, 1):
        part = s3.upload_part(**where, PartNumber=number, Body=body, ChecksumAlgorithm="SHA256")
        parts.append({"PartNumber": number} | {k: part[k] for k in ("ETag", "ChecksumSHA256")})
    s3.complete_multipart_upload(**where, MultipartUpload={"Parts": parts})


def read(node, bucket, mode):
    """Check the bytes of a mode's objects, and return what a client sees of each."""
    s3, seen = s3_client(node), []
    for shape in SHAPES:
        where = {"Bucket": bucket, "Key": f"{mode}/{shape}", **key_of(mode)}
        reply = s3.get_object(**where, ChecksumMode="ENABLED")
        assert reply["Body"].read() == b"".join(bodies_of(mode, shape)), where
        names = ("ServerSideEncryption", "SSECustomerAlgorithm", "ETag", "ChecksumCRC32")
        seen.append({name: reply.get(name) for name in (*names, "ChecksumSHA256")})
    return seen


def in_clear(directory):
    """Return the modes of which some plaintext is in a file below ``directory``."""
    data = b"".join(path.read_bytes() for path in directory.rglob("*") if path.is_file())
    return {
        mode
        for mode in MODES
        for shape in SHAPES
        if any(body and body[:32] in data for body in bodies_of(mode, shape))
    }


def restore_bucket(backup, node, into, *flags, code=0):
    words = ("restore", backup, "--bucket", "mixed", "--into", into, *flags, *admin_of(node))
    return sos_json(*words, code=code)


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with serving(tmp_path_factory.mktemp("source"), MASTER_KEY) as node:
        s3 = s3_client(node)
        s3.create_bucket(Bucket="mixed")
        for mode in MODES:
            for shape in SHAPES:
                write(s3, "mixed", mode, shape)
        s3.create_bucket(Bucket="default")
        s3.put_bucket_encryption(Bucket="default", **BUCKET_DEFAULT)
        s3.put_object(Bucket="default", Key="one", Body=b"one", **SSE_S3)
        yield node


@pytest.fixture(scope="module")
def backup(source, tmp_path_factory):
    path = tmp_path_factory.mktemp("backup") / "backup"
    back_up(source, path)
    return path


def test_backup_holds_ciphertext_and_names_its_master_key(backup):
    assert in_clear(backup) == {"plain"}
    assert [one["master_key_ids"] for one in sos_json("backup", "list", backup)] == [[KEY_ID]]
    assert KEY_ID in sos("backup", "list", backup).stdout
    assert sos("backup", "verify", backup).returncode == 0


def test_restored_node_needs_the_master_key_only_to_start(source, backup, tmp_path):
    with unstarted_node(tmp_path) as cluster:
        (node,) = cluster.nodes
        done = sos("restore", backup, "--data", node.data)
        assert done.returncode == 0, done.stderr
        assert f"master key {KEY_ID}" in done.stdout
        assert not (node.data / "root-keys").exists()

        cluster.start_node(node)
        assert node.process.wait(30) == 2
        node.process = None
        assert KEY_ID in node.log_tail()

        node.environment = SUPERSET | {"SOS_MASTER_KEY": MASTER_KEY}
        cluster.start()
        assert ROOT_SECRET_KEY in (node.data / "root-keys").read_text()
        for mode in MODES:
            assert read(node, "mixed", mode) == read(source, "mixed", mode)


def test_restore_checks_a_given_master_key_and_keeps_the_root_secret_sealed(backup, tmp_path):
    data, key_file = tmp_path / "data", tmp_path / "master.key"
    for wrong, message in ((OTHER_KEY, f"needs master key {KEY_ID}"), ("abc", "64 hex digits")):
        done = sos("restore", backup, "--data", data, SOS_MASTER_KEY=wrong)
        assert (done.returncode, message in done.stderr, data.exists()) == (2, True, False)

    key_file.write_text(f"{OTHER_KEY}\n{MASTER_KEY}\n")
    sos_json("restore", backup, "--data", data, "--master-key-file", key_file)

    files = [path for path in data.rglob("*") if path.is_file()]
    assert not any(ROOT_SECRET_KEY.encode() in path.read_bytes() for path in files)


def test_restored_bucket_keeps_each_mode(source, backup):
    assert restore_bucket(backup, source, "again")["restored_count"] == len(MODES) * len(SHAPES)

    for mode in MODES:
        assert read(source, "again", mode) == read(source, "mixed", mode)
    s3 = s3_client(source)
    assert error_code(s3.get_object, Bucket="again", Key="customer/inline") == "InvalidRequest"
    assert in_clear(source.data) == {"plain"}


def test_bucket_that_blocks_customer_keys_gets_its_older_objects_back(tmp_path):
    (rule,) = BUCKET_DEFAULT["ServerSideEncryptionConfiguration"]["Rules"]
    blocking = {"Rules": [rule | {"BlockedEncryptionTypes": {"EncryptionType": ["SSE-C"]}}]}
    with serving(tmp_path, MASTER_KEY) as node:
        s3 = s3_client(node)
        s3.create_bucket(Bucket="mixed")
        s3.put_object(Bucket="mixed", Key="old", Body=b"old", **SSE_C)
        s3.put_bucket_encryption(Bucket="mixed", ServerSideEncryptionConfiguration=blocking)
        back_up(node, tmp_path / "backup")

        restore_bucket(tmp_path / "backup", node, "again")

        assert s3.get_object(Bucket="again", Key="old", **SSE_C)["Body"].read() == b"old"
        assert error_code(s3.put_object, Bucket="again", Key="new", **SSE_C) == "AccessDenied"


def test_bucket_restore_rewraps_data_keys_and_honours_the_default(backup, tmp_path):
    with serving(tmp_path, f"{MASTER_KEY},{OTHER_KEY}") as node:  # The last key is current.
        encrypt_by_default(node)
        restore_bucket(backup, node, "mixed")
        assert in_clear(node.data) == set()

    with serving(tmp_path, OTHER_KEY) as node:
        for mode in ("plain", "s3"):
            assert {one["ServerSideEncryption"] for one in read(node, "mixed", mode)} == {"AES256"}
        read(node, "mixed", "customer")


@pytest.mark.parametrize("master_key", [None, OTHER_KEY], ids=["no key", "another key"])
def test_bucket_restore_names_the_master_key_that_the_cluster_lacks(backup, tmp_path, master_key):
    with serving(tmp_path, master_key) as node:
        omitted = restore_bucket(backup, node, "mixed", code=1)["omitted"]

        assert {one["key"] for one in omitted} == {f"s3/{shape}" for shape in SHAPES}
        assert all(KEY_ID in one["reason"] for one in omitted)
        read(node, "mixed", "customer")
        assert in_clear(node.data) == {"plain"}


def test_import_keeps_objects_and_buckets_encrypted(source, tmp_path):
    with serving(tmp_path, OTHER_KEY) as node:
        report = import_report(node, source.endpoint, SOURCE_KEYS, "mixed")
        assert import_report(node, source.endpoint, SOURCE_KEYS, "default")["problems"] == []

        assert {one["key"] for one in report["problems"]} == {f"customer/{s}" for s in SHAPES}
        for mode in ("plain", "s3"):
            assert read(node, "mixed", mode) == read(source, "mixed", mode)
        assert in_clear(node.data) == {"plain"}
        found = s3_client(node).get_bucket_encryption(Bucket="default")
        assert "AES256" in str(found["ServerSideEncryptionConfiguration"])


def test_import_without_a_master_key_stores_no_encrypted_object_in_clear(source, tmp_path):
    with serving(tmp_path) as node:
        problems = import_report(node, source.endpoint, SOURCE_KEYS, "default")["problems"]

        assert sorted(one["kind"] for one in problems) == ["bucket", "setting"]
        assert all("--master-key-file" in one["message"] for one in problems)
        assert "Contents" not in s3_client(node).list_objects_v2(Bucket="default")

        report = import_report(node, source.endpoint, SOURCE_KEYS, "default", "--decrypt")

        assert report["problems"] == []
        assert s3_client(node).get_object(Bucket="default", Key="one")["Body"].read() == b"one"

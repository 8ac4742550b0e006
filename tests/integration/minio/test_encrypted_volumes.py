"""With MinIO's static key, SOS reads the encrypted objects on a stopped MinIO's drives."""

import base64
import hashlib
import json
import shutil
from collections import defaultdict

import pytest

from sos.base.limits import KIB, MIB
from sos.minio.volume.model import Unreadable
from sos.tools.movers.importer.sources.local_store import open_tree
from tests.support.cluster.master_keys import KeyProgram
from tests.support.cluster.operator import run_process
from tests.support.s3.conversion import Server, assert_serves, mc, stopped_volume
from tests.support.s3.kms import default_of, encryption_of
from tests.support.s3.minio import serve_minio
from tests.support.s3.minio_volumes import (
    NEWEST,
    RELEASES,
    content,
    make_volume,
    program,
    put_parts,
)

KMS_KEY = f"main:{'B' * 42}A="
OTHER_KEY = f"main:{'A' * 43}="
KMS = {"MINIO_KMS_SECRET_KEY": KMS_KEY}
SSE = "x-amz-server-side-encryption"
CHANGED = ("changed", "setting")
ODD_KEYS = ("folder/", 'é/<&>"\\', "line\u2028\tend")
SIZES = (0, 1, 64 * KIB, 64 * KIB + 1, 2 * MIB + 19)


def fill_encrypted(store, home):
    """Make the buckets ``kms`` and ``sse``, whose defaults encrypt the same objects."""
    script = """
        mc mb store/kms store/sse
        mc encrypt set sse-kms main store/kms
        mc encrypt set sse-s3 store/sse
    """
    mc(store, home, script)
    s3 = store.client()
    for bucket in ("kms", "sse"):
        for key in ODD_KEYS:
            s3.put_object(Bucket=bucket, Key=key, Body=b"" if key.endswith("/") else b"odd")
        for size in SIZES:
            s3.put_object(Bucket=bucket, Key=f"size/{size}", Body=content(size), Tagging="a=b")
        put_parts(s3, bucket, "parts", {2: 5 * MIB + 1, 7: 100})
        put_parts(s3, bucket, "one-part", {1: 1000})
        s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/one-part")
    context = base64.b64encode(json.dumps({"z": "<1>\b", "a": "ä"}).encode()).decode()
    s3.put_object(
        Bucket="sse",
        Key="context",
        Body=b"bound",
        ServerSideEncryption="aws:kms",
        SSEKMSEncryptionContext=context,
    )


@pytest.mark.parametrize(
    ("release", "drive_count", "debug"),
    [
        (NEWEST, 4, ""),
        (RELEASES[0], 1, "cpu.aes=off"),  # Without AES instructions, MinIO chooses ChaCha20.
        *(pytest.param(release, 1, "", marks=pytest.mark.long) for release in RELEASES[1:-1]),
    ],
)
def test_reader_decrypts_what_minio_serves(tmp_path, release, drive_count, debug):
    written = make_volume(
        tmp_path,
        release,
        drive_count,
        lambda store: fill_encrypted(store, tmp_path),
        KMS | {"GODEBUG": debug},
    )
    tree = open_tree(written.drives, f"{OTHER_KEY},{KMS_KEY}")

    for bucket, expected in written.served.items():
        for ours, theirs in zip(tree.walk(bucket), expected, strict=True):
            listed = ours.listed
            assert (listed.key, listed.size_bytes) == (theirs.key, theirs.size_bytes)
            assert listed.etag == theirs.etag, listed.key
            assert hashlib.sha256(b"".join(ours.read())).hexdigest() == theirs.sha256
            assert theirs.checksums.items() <= ours.headers.items()
            assert ours.tags == theirs.tags
            is_kms = bucket == "kms" or listed.key == "context"
            assert ours.headers[SSE] == ("aws:kms" if is_kms else "AES256")
    for kms_key, finding in (("", "is not set"), (OTHER_KEY, "does not open it")):
        for version in open_tree(written.drives, kms_key).walk("kms"):
            assert f"'main', and MINIO_KMS_SECRET_KEY {finding}" in version.obstacle


def test_damaged_ciphertext_is_repaired_from_other_drives_or_reported(tmp_path):
    body = content(2 * MIB + 19)

    def fill(store):
        store.client().create_bucket(Bucket="data")
        store.client().put_object(Bucket="data", Key="a", Body=body, ServerSideEncryption="AES256")

    def read():
        (version,) = open_tree(drives, KMS_KEY).versions("data", "a")
        return b"".join(version.read())

    drives = make_volume(tmp_path, drive_count=4, fill=fill, settings=KMS).drives
    (shard,) = drives[0].glob("data/a/*/part.1")
    damaged = bytearray(shard.read_bytes())
    damaged[100] ^= 1
    shard.write_bytes(damaged)
    assert read() == body

    for drive in drives[2:]:  # No spare shard remains, so only the decryption finds the damage.
        (shard,) = drive.glob("data/a/*/part.1")
        shutil.rmtree(shard.parent)
    with pytest.raises(Unreadable, match=r"is damaged \(an encrypted package"):
        read()


def findings(server, **variables):
    """Return the messages of a plan by fate and subject."""
    found = defaultdict(str)
    for row in json.loads(server.run("plan", "--json", **variables).stdout)["findings"]:
        found[row["fate"], row["subject"]] += f"{row['name']}: {row['message']}\n"
    return found


def test_conversion_carries_labels_and_defaults_as_the_plan_says(tmp_path):
    labels = {}

    def fill(store):
        fill_encrypted(store, tmp_path)
        labels.update({bucket: encryption_of(store.client(), bucket) for bucket in ("kms", "sse")})

    written = stopped_volume(tmp_path, fill, settings=KMS)
    (drive,) = written.drives
    server = Server(tmp_path, [drive])
    assert "MINIO_KMS_SECRET_KEY is not set" in findings(server)["lost", "data"]
    renamed = findings(server, MINIO_KMS_SECRET_KEY=KMS_KEY.replace("main", "new"))
    for bucket in labels:  # Only one object of ``sse`` names the key.
        assert f"{bucket}: the KMS key 'main' becomes SOS's key 'new'" in renamed[CHANGED]
    plan = findings(server, **KMS)
    assert not any(fate == "lost" for fate, _ in plan)
    assert "kms: encryption" in plan["carried", "setting"]
    assert f"kms: {len(labels['kms'])} versions" in plan["carried", "data"]
    assert "sse: SOS has no encryption context" in plan[CHANGED]
    assert "becomes SOS's key" not in plan[CHANGED]

    with server.serving(**KMS) as s3:
        assert_serves(s3, written)
        assert {bucket: encryption_of(s3, bucket) for bucket in labels} == labels
        assert default_of(s3, "kms") == ("aws:kms", "main")
        assert default_of(s3, "sse") == ("AES256", None)

    # Without the key, a cleanup sees that MinIO has changed nothing, and recognizes each version.
    stopped_volume(tmp_path, lambda _: None, settings=KMS)
    review = server.run("cleanup", "--dry-run")
    assert review.returncode == 0, review.stderr
    with server.serving(**KMS) as s3:
        cleanup = server.run("cleanup")
        assert cleanup.returncode == 0, cleanup.stderr
        assert [path.name for path in drive.iterdir()] == [".sos"]
        assert_serves(s3, written)


def test_key_command_replaces_the_variable_in_a_conversion_and_a_rotation(tmp_path):
    target = {"Bucket": "data", "Key": "a"}
    named = {**target, "Body": b"text", "ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "main"}

    def fill(store):
        store.client().create_bucket(Bucket="data")
        store.client().put_object(**named)

    written = stopped_volume(tmp_path, fill, settings=KMS)
    server = Server(tmp_path, written.drives)
    key_program = KeyProgram(tmp_path / "keys", KMS_KEY)
    with server.serving(SOS_MASTER_KEY_COMMAND=key_program.command) as s3:
        assert_serves(s3, written)
        assert key_program.runs() == 1
        key_program.write(f"echo {KMS_KEY}; echo {OTHER_KEY}")
        rotate = ["master-key", "rotate", f"--admin=127.0.0.1:{server.admin_port}"]
        rotation = run_process(rotate, SOS_ROOT_SECRET_KEY=server.store.secret_key)
        assert "can be removed" in rotation.stdout, rotation.stderr
        assert s3.get_object(**target)["Body"].read() == b"text"
        assert s3.put_object(**named)["SSEKMSKeyId"] == "arn:aws:kms:main"


def test_mc_sets_a_kms_default_and_uploads_with_a_key_as_in_minio(tmp_path):
    script = """
        mc mb store/default store/plain
        mc encrypt set sse-kms main store/default
        mc encrypt info store/default | grep 'sse-kms.*main'
        echo text > file
        mc cp file store/default/file
        mc cp --enc-kms store/plain/=main file store/plain/file
        mc cp --enc-kms store/plain/=main store/default/file store/plain/copy
        mc stat store/plain/file | grep SSE-KMS
        mc cat store/plain/copy | cmp - file
        if mc cp --enc-kms store/plain/=other file store/plain/refused; then exit 1; fi
    """

    def observe(store):
        mc(store, tmp_path, script)
        s3 = store.client()
        return default_of(s3, "default"), encryption_of(s3, "default"), encryption_of(s3, "plain")

    with serve_minio(tmp_path / "minio", KMS, program=program(NEWEST)) as minio:
        expected = observe(minio)
    server = Server(tmp_path, [tmp_path / "new"])
    with server.serving(**KMS):
        assert observe(server.store) == expected

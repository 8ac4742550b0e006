"""SOS reads encrypted and old files in .minio.sys as the real MinIO releases do."""

import base64
import hmac
import json
import os
import shutil
from copy import replace

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from sos.base.crypto.minio_encryption import unseal_data_key
from sos.base.errors import SosError
from sos.tools.movers.importer.minio.minio_iam import read_identities
from sos.tools.movers.importer.minio.minio_system import (
    bucket_documents,
    effective_documents,
    server_settings,
)
from sos.tools.movers.importer.sources.local_store import open_tree
from tests.support.cluster.identity import allow, policy
from tests.support.cluster.objects import until
from tests.support.s3.minio import outcome, run_script
from tests.support.s3.minio_volumes import NEWEST, RELEASES, make_volume, put_system_files

KMS_KEY = f"main:{'B' * 42}A="
OTHER_KEY = f"main:{'A' * 43}="
ODD_NAME = "ä<&>b"
LARGE_POLICY = "config/iam/policies/large/policy.json"


def releases(*quick):
    return [
        pytest.param(release, marks=() if release in quick else pytest.mark.long)
        for release in RELEASES
    ]


@pytest.mark.parametrize("cipher", ["AES-256-GCM", "ChaCha20-Poly1305"])
@pytest.mark.parametrize("release", releases(RELEASES[0], NEWEST))
def test_kms_key_decrypts_identities_and_configuration(release, cipher, tmp_path):
    resources = [f"arn:aws:s3:::shop/{number:0100}" for number in range(150)]  # Two pieces.
    (tmp_path / "large.json").write_text(policy(allow("s3:GetObject", resources)))

    def fill(store):
        script = f"""
            mc alias set old {store.endpoint} {store.access_key} {store.secret_key}
            mc admin user add old '{ODD_NAME}' the-secret
            mc admin policy create old large large.json
            mc admin config set old scanner speed=slow
        """
        run_script(script, tmp_path, {})

    # MinIO chooses ChaCha20 on a processor without AES instructions.
    debug = "" if cipher.startswith("AES") else "cpu.aes=off"
    settings = {"MINIO_KMS_SECRET_KEY": KMS_KEY, "GODEBUG": debug}
    drives = make_volume(tmp_path, release, fill=fill, settings=settings).drives
    files = open_tree(drives, f"{OTHER_KEY}, {KMS_KEY}").system_files

    export = read_identities(files)
    assert not export.withheld
    assert export.users[ODD_NAME].secret_key == "the-secret"
    assert sorted(export.policies["large"]["Statement"][0]["Resource"]) == resources
    assert "not carried over: 'scanner'." in server_settings(files)[0]
    for wrong in (OTHER_KEY, "no-key", "main:ä"):
        reason = read_identities(replace(files, kms_key=wrong)).withheld["user", ODD_NAME]
        assert "key 'main', and MINIO_KMS_SECRET_KEY does not open it" in reason
    data = files.read(LARGE_POLICY)
    assert cipher.encode() in data
    stream_start = data.index(b"}") + 1
    for size in (20, stream_start, stream_start + 16 * 1024 + 16, len(data) - 1):
        with pytest.raises(SosError, match="damaged"):
            replace(files, read={LARGE_POLICY: data[:size]}.get).decrypt(LARGE_POLICY)


def bound_to(data, path, other_path):
    """Return an encrypted file whose key is sealed for ``other_path`` instead of ``path``."""
    old = json.loads(data[5 : data.index(b"}") + 1])["kmskey"].encode()
    key = unseal_data_key(base64.b64decode(old), {".minio.sys": path}, KMS_KEY)
    iv = os.urandom(16)
    nonce = os.urandom(12)
    cipher = AESGCM(hmac.digest(base64.b64decode(KMS_KEY.partition(":")[2]), iv, "sha256"))
    sealed = cipher.encrypt(nonce, key, f'{{".minio.sys":"{other_path}"}}'.encode())
    return data.replace(old, base64.b64encode(sealed + iv + nonce))


def test_key_that_is_bound_to_the_path_without_the_folder_opens_as_in_minio(tmp_path):
    drive = tmp_path / "drive1"
    path = "config/iam/users/ann/identity.json"

    def fill(store):
        script = f"""
            mc alias set old {store.endpoint} {store.access_key} {store.secret_key}
            mc admin user add old ann ann-secret
            mc admin policy attach old readwrite --user ann
        """
        run_script(script, tmp_path, {})
        data = open_tree([drive]).system_files.read(path)
        put_system_files(store, drive, {path: bound_to(data, f".minio.sys/{path}", path)})

    def sign_in(store):
        ann = replace(store, access_key="ann", secret_key="ann-secret").client()
        until(lambda: outcome(ann.list_buckets) == "ok", "MinIO reads the user", 30)

    for step in (fill, sign_in):
        make_volume(tmp_path, fill=step, settings={"MINIO_KMS_SECRET_KEY": KMS_KEY})

    files = open_tree([drive], KMS_KEY).system_files
    assert read_identities(files).users["ann"].secret_key == "ann-secret"
    moved = replace(files, read=lambda _: files.read(path))
    with pytest.raises(SosError, match="does not open it"):
        moved.decrypt("config/iam/users/bob/identity.json")


def former_files(bucket):
    public = allow("s3:GetObject", f"arn:aws:s3:::{bucket}/*", Principal={"AWS": ["*"]})
    files = {
        "policy.json": policy(public),
        "quota.json": json.dumps({"quota": 100_000, "quotatype": "hard"}),
        "object-lock-enabled.json": '{"x-amz-bucket-object-lock-enabled":true}',
        "tagging.xml": "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag>"
        "</TagSet></Tagging>",
        "lifecycle.xml": "<LifecycleConfiguration><Rule><Status>Enabled</Status><Prefix>a</Prefix>"
        "<Expiration><Days>3</Days></Expiration></Rule></LifecycleConfiguration>",
    }
    return {f"buckets/{bucket}/{name}": text for name, text in files.items()}


@pytest.mark.parametrize("release", releases(NEWEST))
def test_former_bucket_files_apply_as_in_minio(release, tmp_path):
    drive = tmp_path / "drive1"
    has_policy = {}

    def fill(store):
        for bucket in ("old", "both"):
            store.client().create_bucket(Bucket=bucket)
            put_system_files(store, drive, former_files(bucket))

    def observe(store):
        get_policy = store.client().get_bucket_policy
        until(lambda: outcome(get_policy, Bucket="old") == "ok", "MinIO applies the files", 60)
        has_policy["both"] = outcome(get_policy, Bucket="both") == "ok"

    make_volume(tmp_path, release, fill=fill)
    shutil.rmtree(drive / ".minio.sys/buckets/old/.metadata.bin")
    files = open_tree([drive]).system_files
    found = effective_documents(files, "old")
    assert not bucket_documents(files, "old").documents  # Released records hold their digest.

    make_volume(tmp_path, release, fill=observe)

    migrated = bucket_documents(files, "old")
    assert (found.documents, found.quota_bytes) == (migrated.documents, migrated.quota_bytes)
    both = effective_documents(files, "both")
    assert ("policy" in both.documents) == has_policy["both"]
    assert has_policy["both"] or "policy.json is ignored" in both.notes[0]

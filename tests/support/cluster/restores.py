"""A cluster with varied content, its backup, and the `sos restore` command."""

import json
import os
import shutil
from datetime import UTC, datetime, timedelta

from sos.base.limits import KIB, MIB
from tests.support.cluster.fork_server import FORK_SERVERS
from tests.support.cluster.nodes import ROOT_SECRET_KEY
from tests.support.cluster.objects import content

LONG_KEY = "long/" + "k" * 900
LARGE = content("large", 300 * KIB)
SMALL = content("small", 4 * KIB)
LAST_PART = content("last part", 100)
_SHOWN = (
    *("ETag", "LastModified", "ContentType", "Metadata", "PartsCount", "ChecksumCRC32"),
    *("ChecksumSHA256", "ObjectLockMode", "ObjectLockRetainUntilDate", "ObjectLockLegalHoldStatus"),
)


def sos(*words, prefix=(), **variables):
    environment = {name: text for name, text in os.environ.items() if not name.startswith("SOS_")}
    environment |= {"SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY, "SOS_TEST_MODE": "1", **variables}
    given = {name: text for name, text in environment.items() if text}
    done = FORK_SERVERS.run(*words, variables=given, prefix=prefix)
    assert "Traceback" not in done.stderr, done.stderr
    return done


def sos_json(*words, code=0, **variables):
    done = sos(*words, "--json", **variables)
    assert done.returncode == code, done.stdout + done.stderr
    return json.loads(done.stdout)


def admin_of(node):
    return "--admin", f"127.0.0.1:{node.admin_port}"


def back_up(node, path, **variables):
    done = sos("backup", "create", path, "--no-encryption", *admin_of(node), **variables)
    assert done.returncode == 0, done.stderr


def fill(s3, bucket):
    """Create a bucket with every kind of version."""
    s3.create_bucket(Bucket=bucket)
    s3.put_object(Bucket=bucket, Key="doc", Body=b"the null version")
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    s3.put_object_lock_configuration(
        Bucket=bucket, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"}
    )
    s3.put_object(Bucket=bucket, Key="doc", Body=SMALL, Tagging="a=b", Metadata={"x": "y"})
    s3.delete_object(Bucket=bucket, Key="doc")
    s3.put_object(Bucket=bucket, Key="doc", Body=b"newest", ContentType="text/plain")
    s3.put_object(Bucket=bucket, Key="big", Body=LARGE)
    s3.put_object(Bucket=bucket, Key="big", Body=content("newer", 20 * KIB))
    s3.put_object(Bucket=bucket, Key="../empty", Body=b"")
    s3.put_object(Bucket=bucket, Key=LONG_KEY, Body=b"long")
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/big")
    s3.put_object(
        Bucket=bucket,
        Key="locked",
        Body=b"locked",
        ObjectLockMode="COMPLIANCE",
        ObjectLockRetainUntilDate=datetime.now(UTC) + timedelta(days=1),
        ObjectLockLegalHoldStatus="ON",
    )
    where = {"Bucket": bucket, "Key": "parts"}
    where["UploadId"] = s3.create_multipart_upload(**where, ChecksumAlgorithm="SHA256")["UploadId"]
    parts = []
    for number, body in enumerate((content("part", 5 * MIB + 1), LAST_PART), 1):
        part = s3.upload_part(**where, PartNumber=number, Body=body, ChecksumAlgorithm="SHA256")
        parts.append({"PartNumber": number} | {k: part[k] for k in ("ETag", "ChecksumSHA256")})
    s3.complete_multipart_upload(**where, MultipartUpload={"Parts": parts})
    rule = {"ID": "old", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 30}}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})
    s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": [{"Key": "team", "Value": "x"}]})


def versions(s3, bucket, *, with_ids=True):
    """Return everything that a client can see of each key's versions and delete markers."""
    listing, found = s3.list_object_versions(Bucket=bucket), {}
    for row in listing.get("Versions", []):
        where = {"Bucket": bucket, "Key": row["Key"], "VersionId": row["VersionId"]}
        reply = s3.get_object(**where, ChecksumMode="ENABLED")
        seen = {name: reply.get(name) for name in _SHOWN} | {
            "id": row["VersionId"] if with_ids else row["VersionId"] == "null",
            "is_latest": row["IsLatest"],
            "body": reply["Body"].read(),
            "tags": s3.get_object_tagging(**where)["TagSet"],
            "first_part": s3.head_object(**where, PartNumber=1)["ContentLength"],
        }
        found.setdefault(row["Key"], []).append(seen)
    for row in listing.get("DeleteMarkers", []):
        marker = (row["LastModified"], row["IsLatest"], with_ids and row["VersionId"])
        found.setdefault(row["Key"], []).append(marker)
    return found


def damaged_copy(backup, path, *bodies):
    """Copy an unencrypted backup, and flip a byte in each of ``bodies``."""
    shutil.copytree(backup, path)
    hits = 0
    for pack in (file for file in (path / "packs").rglob("*") if file.is_file()):
        data = bytearray(pack.read_bytes())
        for body in bodies:
            if (at := data.find(body[:64])) >= 0:
                data[at + 70] ^= 1
                hits += 1
        pack.write_bytes(data)
    assert hits == len(bodies)
    return path

"""Uses every feature of release 0.2.0 through one node, and reads the result through any node."""

import base64
import hashlib
import json
import os
import random
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import cache

import boto3
from botocore import UNSIGNED
from botocore.config import Config
from botocore.exceptions import ClientError

from tests.support.cluster.fork_server import FORK_SERVERS
from tests.support.cluster.nodes import REPOSITORY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY

ROOT = (ROOT_ACCESS_KEY, ROOT_SECRET_KEY)
ANONYMOUS = (None, None)
INLINE, BLOB, FULL_PART = 100, 40_000, 5 << 20
LONG_KEY = "long/" + "é" * 509 + "x"  # 1024 bytes
CHECKSUMS = (
    *("CRC32", "CRC32C", "CRC64NVME", "SHA1", "SHA256", "SHA512"),
    *("XXHASH64", "XXHASH3", "XXHASH128"),
)
TAGS = {"TagSet": [{"Key": "colour", "Value": "grün"}, {"Key": "empty", "Value": ""}]}
BUCKET_READS = (
    *("get_bucket_acl", "get_bucket_cors", "get_bucket_lifecycle_configuration"),
    *("get_bucket_ownership_controls", "get_bucket_policy", "get_bucket_tagging"),
    *("get_bucket_versioning", "get_object_lock_configuration", "get_public_access_block"),
    *("list_multipart_uploads", "list_object_versions", "list_objects_v2"),
)

VARYING_FIELDS = (
    *("Expiration", "Initiated", "LastModified", "ObjectLockRetainUntilDate", "AbortDate"),
    *("UploadId", "NextUploadIdMarker", "VersionId"),
)


def run_sos(tree, *arguments, variables=None):
    """Run the `sos` command of the source ``tree``, with no settings but ``variables``."""
    inherited = {name: text for name, text in os.environ.items() if not name.startswith("SOS_")}
    environment, words = inherited | (variables or {}), [*map(str, arguments)]
    if tree == REPOSITORY and FORK_SERVERS.are_used:
        return FORK_SERVERS.of("commands").run(*words, timeout_s=60, variables=environment)
    return subprocess.run(
        [sys.executable, "-m", "sos", *words],
        cwd=tree,
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


def admin(tree, node, *arguments):
    """The output of a successful admin command of ``tree`` at ``node``; parsed if it is JSON."""
    address = ("--admin", f"{node.host}:{node.admin_port}")
    done = run_sos(tree, *arguments, *address, variables={"SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY})
    assert done.returncode == 0, (arguments, done.stdout, done.stderr)
    return json.loads(done.stdout) if "--json" in arguments else done.stdout


class Clients:
    """One boto3 client for each node and key. None retries, so no error is hidden."""

    def __init__(self):
        self._session = boto3.Session()
        self._clients = {}

    def of(self, node, keys=ROOT):
        if (node.name, keys) not in self._clients:
            self._clients[node.name, keys] = self._session.client(
                "s3",
                endpoint_url=node.endpoint,
                region_name="us-east-1",
                aws_access_key_id=keys[0],
                aws_secret_access_key=keys[1],
                config=Config(
                    signature_version=UNSIGNED if keys == ANONYMOUS else "s3v4",
                    retries={"total_max_attempts": 1},
                ),
            )
        return self._clients[node.name, keys]

    def close(self):
        for client in self._clients.values():
            client.close()


@cache
def content(seed, size):
    return random.Random(seed).randbytes(size)


def answer(call, **arguments):
    """The parsed response with a hash in place of its body, or the error code."""
    try:
        response = call(**arguments)
    except ClientError as error:
        return error.response["Error"]["Code"]
    del response["ResponseMetadata"]
    if "Body" in response:
        response["Body"] = hashlib.sha256(response["Body"].read()).hexdigest()
    return response


@dataclass
class Dataset:
    """Three buckets, an account and its keys. All their names begin with ``name``."""

    name: str
    clients: Clients
    bodies: dict = field(default_factory=dict)  # by bucket, key and version id
    keys: dict = field(default_factory=dict)  # key pairs by purpose
    content: Callable = content  # returns the body for a seed and a size

    def __post_init__(self):
        self.plain, self.versioned, self.locked = (
            f"{self.name}-{kind}" for kind in ("plain", "versioned", "locked")
        )

    def write(self, node, tree):
        """Store everything through ``node``, with the admin commands of ``tree``."""
        s3 = self.clients.of(node)
        account = self._account = self._write_keys(node, tree)
        self._write_bucket_settings(s3, account)
        self._write_objects(s3, account)
        self._write_conditionally(s3)
        self._write_uploads(s3)
        self._write_versions(s3)
        self._write_locks(s3)
        self.clients.of(node, self.keys["account"]).create_bucket(Bucket=f"{self.name}-account")

    def _put(self, s3, bucket, key, size=INLINE, **arguments):
        body = self.content(f"{key} {len(self.bodies)}", size)
        response = s3.put_object(Bucket=bucket, Key=key, Body=body, **arguments)
        self.bodies[bucket, key, response.get("VersionId", "null")] = body
        return response

    def _write_keys(self, node, tree):
        def new_key(*arguments):
            made = admin(tree, node, "key", *arguments, "--json")
            return made["access_key"], made["secret_key"]

        account = admin(tree, node, "account", "create", self.name, "--json")
        self.keys["account"] = new_key("create", "--account", self.name)
        limits = ("--name", "reader", "--read-only", "--bucket", self.plain, "--prefix", "in")
        self.keys["revoked"] = new_key("create", *limits)
        self.keys["limited"] = new_key("rotate", self.keys["revoked"][0], "--revoke")
        return account

    def _write_bucket_settings(self, s3, account):
        bucket = {"Bucket": self.plain}
        s3.create_bucket(**bucket, ObjectOwnership="ObjectWriter")
        s3.delete_public_access_block(**bucket)
        s3.put_public_access_block(
            **bucket, PublicAccessBlockConfiguration={"BlockPublicPolicy": True}
        )
        s3.put_bucket_ownership_controls(
            **bucket, OwnershipControls={"Rules": [{"ObjectOwnership": "BucketOwnerPreferred"}]}
        )
        s3.put_bucket_acl(**bucket, GrantReadACP=f"id={account['canonical_id']}")
        s3.put_bucket_tagging(**bucket, Tagging=TAGS)
        statement = {
            "Effect": "Allow",
            "Principal": {"AWS": account["number"]},
            "Action": "s3:GetObject",
            "Resource": f"arn:aws:s3:::{self.plain}/blob",
        }
        policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        s3.put_bucket_policy(**bucket, Policy=policy)
        cors = {
            "AllowedOrigins": ["https://*.example.com"],
            "AllowedMethods": ["GET", "PUT"],
            "AllowedHeaders": ["*"],
            "ExposeHeaders": ["ETag"],
            "MaxAgeSeconds": 60,
        }
        s3.put_bucket_cors(**bucket, CORSConfiguration={"CORSRules": [cors]})
        tagged = {"Prefix": "in", "Tags": TAGS["TagSet"][:1], "ObjectSizeGreaterThan": 1}
        rules = [
            {"ID": "tagged", "Filter": {"And": tagged}, "Expiration": {"Days": 300}},
            {
                "ID": "leftovers",
                "Filter": {"Prefix": ""},
                "Expiration": {"ExpiredObjectDeleteMarker": True},
                "NoncurrentVersionExpiration": {"NoncurrentDays": 30, "NewerNoncurrentVersions": 2},
                "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 7},
            },
        ]
        s3.put_bucket_lifecycle_configuration(
            **bucket,
            LifecycleConfiguration={"Rules": [rule | {"Status": "Enabled"} for rule in rules]},
        )

        s3.create_bucket(Bucket=self.versioned)
        s3.put_bucket_tagging(Bucket=self.versioned, Tagging=TAGS)
        s3.delete_bucket_tagging(Bucket=self.versioned)
        s3.create_bucket(Bucket=f"{self.name}-deleted")
        s3.delete_bucket(Bucket=f"{self.name}-deleted")

    def _write_objects(self, s3, account):
        bucket = self.plain
        self._put(s3, bucket, "empty", 0, ACL="public-read")
        self._put(s3, bucket, LONG_KEY, GrantRead=f"id={account['canonical_id']}")
        self._put(s3, bucket, "blob", BLOB, Tagging="a=b")
        self._put(
            s3,
            bucket,
            "inline",
            Metadata={"one": "1", "two": "b c"},
            ContentType="text/x-test",
            CacheControl="max-age=5",
            ContentDisposition="attachment",
            ContentEncoding="identity",
            ContentLanguage="de",
            Expires=datetime(2001, 2, 3, tzinfo=UTC),
        )
        s3.put_object_tagging(Bucket=bucket, Key="inline", Tagging=TAGS)
        s3.put_object_acl(Bucket=bucket, Key="inline", ACL="authenticated-read")
        for algorithm in CHECKSUMS:
            self._put(s3, bucket, f"checksum/{algorithm}", ChecksumAlgorithm=algorithm)
        md5 = base64.b64encode(hashlib.md5(b"md5").digest()).decode()
        s3.put_object(Bucket=bucket, Key="checksum/MD5", Body=b"md5", ChecksumMD5=md5)
        self.bodies[bucket, "checksum/MD5", "null"] = b"md5"

        replace = {"MetadataDirective": "REPLACE", "Metadata": {"new": "yes"}}
        for source, arguments in (("inline", {}), ("blob", replace)):
            copy = f"copy/{source}"
            s3.copy_object(Bucket=bucket, Key=copy, CopySource=f"{bucket}/{source}", **arguments)
            self.bodies[bucket, copy, "null"] = self.bodies[bucket, source, "null"]
        s3.delete_object_tagging(Bucket=bucket, Key="copy/blob")

        for key in ("deleted/1", "deleted/2", "deleted/3"):
            s3.put_object(Bucket=bucket, Key=key, Body=self.content(key, BLOB))
        s3.delete_object(Bucket=bucket, Key="deleted/1")
        batch = {"Objects": [{"Key": "deleted/2"}, {"Key": "deleted/3"}]}
        s3.delete_objects(Bucket=bucket, Delete=batch)

    def _write_conditionally(self, s3):
        lease = {"Bucket": self.plain, "Key": "lease"}
        first = s3.put_object(**lease, Body=b"first", IfNoneMatch="*")["ETag"]
        assert answer(s3.put_object, **lease, IfNoneMatch="*") == "PreconditionFailed"
        second = s3.put_object(**lease, Body=b"second", IfMatch=first)["ETag"]
        assert answer(s3.put_object, **lease, IfMatch=first) == "PreconditionFailed"
        assert answer(s3.delete_object, **lease, IfMatch=first) == "PreconditionFailed"
        s3.delete_object(**lease, IfMatch=second)
        self._put(s3, self.plain, "lease", IfNoneMatch="*")

    def _write_uploads(self, s3):
        def begin(key, size, **arguments):
            upload = {"Bucket": self.plain, "Key": key}
            created = s3.create_multipart_upload(**upload, ChecksumAlgorithm="CRC32", **arguments)
            upload["UploadId"] = created["UploadId"]
            s3.upload_part(**upload, PartNumber=1, Body=self.content(key, size))
            return upload

        upload = begin("multipart", FULL_PART, Metadata={"parts": "2"}, Tagging="c=d")
        s3.upload_part_copy(**upload, PartNumber=2, CopySource=f"{self.plain}/blob")
        _complete(s3, upload)
        self.bodies[self.plain, "multipart", "null"] = (
            self.content("multipart", FULL_PART) + self.bodies[self.plain, "blob", "null"]
        )
        s3.abort_multipart_upload(**begin("aborted", BLOB))
        self._unfinished = begin("unfinished", BLOB, ChecksumType="FULL_OBJECT")

    def _write_versions(self, s3):
        bucket = self.versioned

        def set_versioning(status):
            s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})

        self._put(s3, bucket, "history")
        set_versioning("Enabled")
        noncurrent = self._put(s3, bucket, "history", BLOB)["VersionId"]
        s3.delete_object(Bucket=bucket, Key="history")
        self._put(s3, bucket, "history")
        s3.put_object_tagging(Bucket=bucket, Key="history", VersionId=noncurrent, Tagging=TAGS)
        removed = s3.put_object(Bucket=bucket, Key="history", Body=b"removed")["VersionId"]
        s3.delete_object(Bucket=bucket, Key="history", VersionId=removed)
        self._put(s3, bucket, "hidden")
        set_versioning("Suspended")
        s3.delete_object(Bucket=bucket, Key="hidden")
        self._put(s3, bucket, "suspended")

    def _write_locks(self, s3):
        bucket = self.locked
        s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
        until = datetime.now(UTC) + timedelta(days=2)
        self._put(
            s3, bucket, "compliance", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=until
        )
        self._put(s3, bucket, "held")
        s3.put_object_legal_hold(Bucket=bucket, Key="held", LegalHold={"Status": "ON"})
        rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}
        s3.put_object_lock_configuration(
            Bucket=bucket, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule}
        )
        self._put(s3, bucket, "default")
        self._put(s3, bucket, "extended", BLOB)
        retention = {"Mode": "GOVERNANCE", "RetainUntilDate": until}
        s3.put_object_retention(Bucket=bucket, Key="extended", Retention=retention)

    def read(self, node):
        """The answers of ``node`` by request. Also checks each body, and who may read."""
        s3 = self.clients.of(node)
        answers = {}

        def ask(operation, **arguments):
            found = answer(getattr(s3, operation), **arguments)
            answers[operation, *map(str, arguments.values())] = found
            return found

        for bucket in (self.plain, self.versioned, self.locked):
            for operation in BUCKET_READS:
                ask(operation, Bucket=bucket)
            versions = answers["list_object_versions", bucket]["Versions"]
            listed = {(bucket, row["Key"], row["VersionId"]) for row in versions}
            assert listed == {name for name in self.bodies if name[0] == bucket}
        for (bucket, key, version), body in self.bodies.items():
            name = {"Bucket": bucket, "Key": key, "VersionId": version}
            found = ask("get_object", **name, ChecksumMode="ENABLED")
            assert found["Body"] == hashlib.sha256(body).hexdigest(), name
            if found.get("TagCount"):
                ask("get_object_tagging", **name)
        for key in ("empty", "inline", LONG_KEY):
            ask("get_object_acl", Bucket=self.plain, Key=key)
        parts = ["ETag", "Checksum", "ObjectParts", "ObjectSize"]
        ask("get_object_attributes", Bucket=self.plain, Key="multipart", ObjectAttributes=parts)
        ask("list_parts", **self._unfinished)
        assert ask("get_object", Bucket=self.versioned, Key="hidden") == "NoSuchKey"
        assert ask("head_bucket", Bucket=f"{self.name}-deleted") == "404"
        self._check_access(node)
        return answers

    def comparable(self, value):
        """``value`` without the names, ids and times in which two datasets differ."""
        if isinstance(value, dict):
            return {
                key: "varies" if key in VARYING_FIELDS else self.comparable(item)
                for key, item in value.items()
            }
        if isinstance(value, list):
            return [self.comparable(item) for item in value]
        if isinstance(value, str):
            for kind in ("name", "canonical_id", "number"):
                value = value.replace(self._account[kind], kind)
        return value

    def _check_access(self, node):
        keys = self.keys | {"anonymous": ANONYMOUS}
        for who, key, expected in (
            ("limited", "inline", "allowed"),
            ("limited", "blob", "AccessDenied"),
            ("revoked", "inline", "InvalidAccessKeyId"),
            ("account", "blob", "allowed"),  # by the policy
            ("account", LONG_KEY, "allowed"),  # by a grant
            ("account", "lease", "AccessDenied"),
            ("anonymous", "empty", "allowed"),
            ("anonymous", "inline", "AccessDenied"),
        ):
            found = answer(self.clients.of(node, keys[who]).get_object, Bucket=self.plain, Key=key)
            assert (found if isinstance(found, str) else "allowed") == expected, (who, key)
        reader = self.clients.of(node, keys["limited"])
        assert answer(reader.put_object, Bucket=self.plain, Key="inline") == "AccessDenied"
        owned = self.clients.of(node, keys["account"]).list_buckets()["Buckets"]
        assert [row["Name"] for row in owned] == [f"{self.name}-account"]

    def resume(self, node):
        """Complete the unfinished upload, and check that the locks still hold."""
        s3 = self.clients.of(node)
        _complete(s3, self._unfinished)
        body = s3.get_object(Bucket=self.plain, Key="unfinished")["Body"].read()
        assert body == self.content("unfinished", BLOB)
        for bucket, key, version in self.bodies:
            if bucket == self.locked:
                refusal = answer(s3.delete_object, Bucket=bucket, Key=key, VersionId=version)
                assert refusal == "AccessDenied", key


def _complete(s3, upload):
    names = ("PartNumber", "ETag", "ChecksumCRC32")
    parts = [{name: part[name] for name in names} for part in s3.list_parts(**upload)["Parts"]]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts}, IfNoneMatch="*")

"""Gives a MinIO volume a seeded history, in which several real releases use it in turn.

Everything that is known about the volume comes from MinIO's answers and from the steps taken here,
and nothing from SOS's reader.
"""

import base64
import random
import shutil
from copy import replace
from enum import Enum, auto
from functools import partial

from botocore.exceptions import ClientError

from tests.support.cluster.identity import allow, policy
from tests.support.s3.conversion import stopped_volume
from tests.support.s3.foreign_files import add_foreign_files
from tests.support.s3.minio import outcome, request, run_script
from tests.support.s3.minio_volumes import ODD_KEYS, RELEASES, content, fetch_version, put_parts

BUCKETS = ("plain", "versioned", "switched")
_SIZES = (0, 1, 700, 20_000, 300_000, 1_100_000)
_WRITES_PER_RELEASE = 25
_NESTED_KEY = "probe/nested"  # MinIO serves it, but does not list it below the object "probe".


class Trait(Enum):
    FOUR_DRIVES = auto()
    STALE_DRIVE = auto()
    KMS_KEY = auto()
    EVENT_RULE = auto()
    BARE_POLICY = auto()
    COMPRESSED_OBJECT = auto()
    ENCRYPTED_OBJECT = auto()
    UNFINISHED_UPLOAD = auto()
    EXCLUDED_FOLDERS = auto()
    SERVER_CONFIGURATION = auto()


LOST_DATA = {Trait.COMPRESSED_OBJECT}
LOST = LOST_DATA | {Trait.UNFINISHED_UPLOAD, Trait.EXCLUDED_FOLDERS, Trait.SERVER_CONFIGURATION}


def traits_of(seed):
    draw = random.Random(f"traits {seed}")
    traits = {trait for trait in Trait if draw.random() < (0.2 if trait in LOST else 0.5)}
    if Trait.FOUR_DRIVES not in traits:
        traits.discard(Trait.STALE_DRIVE)
    if Trait.ENCRYPTED_OBJECT in traits:
        traits.add(Trait.KMS_KEY)
    return traits


class UsedVolume:
    """The drives of a stopped MinIO below ``directory``, and what that MinIO served."""

    def __init__(self, directory, seed, webhook_url):
        self.traits = traits_of(seed)
        self.variables = _variables(self.traits, webhook_url)
        self.outside = directory / "outside"
        self.foreign = set()  # the files and links that MinIO did not make
        self.unreadable = set()  # bucket, key and id of each compressed version
        self.stale_drive = None
        self.served_by_stale_drive = {}
        self._directory = directory
        self._draw = random.Random(seed)
        self._keys = self._draw.sample(ODD_KEYS, 6)
        self._users = []
        self._access_keys = []  # also the deleted ones

        first, *between, last = sorted(self._draw.sample(RELEASES, self._draw.randint(2, 3)))
        self._run(first, self._create, self._use)
        self._edit_drives()
        for release in between:
            self._run(release, self._use)
        if Trait.STALE_DRIVE in self.traits:
            self.stale_drive = self._draw.choice(self.written.drives)
            self.served_by_stale_drive = self.written.served
            shutil.copytree(self.stale_drive, directory / "stale")
        self._run(last, self._use, self._finish)
        if self.stale_drive:
            shutil.rmtree(self.stale_drive)
            (directory / "stale").rename(self.stale_drive)
        for drive in self.written.drives:
            self.foreign |= add_foreign_files(
                self._draw, drive, self.outside / drive.name, links_to_objects=bool(self.unreadable)
            )

    def observe(self, store):
        """Return the rights of each key, and the settings of each bucket."""
        found = {}
        for name in self._access_keys:
            s3 = _client(store, name)
            found[name] = [
                outcome(call, Bucket=bucket, Key=key) == "ok"
                for bucket, call, key in (
                    ("plain", s3.get_object, "probe"),
                    ("versioned", s3.get_object, "probe"),
                    ("plain", s3.delete_object, "absent"),
                )
            ]
        s3 = store.client()
        for bucket in BUCKETS:
            found[bucket] = _settings(s3, bucket)
            found[bucket]["anonymous"] = request(store.port, "GET", f"/{bucket}/public").status
        return found

    def _run(self, release, *steps):
        nested = []

        def fill(store):
            for step in steps:
                step(store)
            nested.append(_fetch_unlisted(store.client(), "plain", _NESTED_KEY))

        settings = dict(self.variables)
        if Trait.COMPRESSED_OBJECT in self.traits:
            settings["MINIO_COMPRESSION_ENABLE"] = "on"
            settings["MINIO_COMPRESSION_EXTENSIONS"] = ".log"
            settings["MINIO_COMPRESSION_MIME_TYPES"] = "text/x-log"
        drive_count = 4 if Trait.FOUR_DRIVES in self.traits else 1
        self.written = stopped_volume(
            self._directory, fill, release, drive_count, settings=settings
        )
        served = self.written.served
        served["plain"] = [old for old in served["plain"] if old.key != _NESTED_KEY] + nested

    def _mc(self, store, *commands):
        alias = f"http://{store.access_key}:{store.secret_key}@127.0.0.1:{store.port}"
        script = "\n".join(f"mc {command}" for command in commands)
        run_script(script, self._directory, {"MC_HOST_old": alias})

    def _create(self, store):
        s3 = store.client()
        for bucket in (*BUCKETS, "removed"):
            s3.create_bucket(Bucket=bucket)
            s3.put_object(Bucket=bucket, Key="probe", Body=content(300_000))
            s3.put_object(Bucket=bucket, Key="public")
        s3.put_object(Bucket="plain", Key=_NESTED_KEY, Body=content(300_001))
        _set_versioning(s3, "versioned", "Enabled")
        document = policy(allow(["s3:GetObject"], ["arn:aws:s3:::versioned/*"]))
        (self._directory / "limit.json").write_text(document)
        if Trait.BARE_POLICY in self.traits:
            s3.put_object(Bucket="removed", Key="limit/policy.json", Body=document)
        else:
            self._mc(store, "admin policy create old limit limit.json")

    def _edit_drives(self):
        """Add a folder that MinIO shows as an empty bucket, and a policy in the format of 2021."""
        for drive in self.written.drives:
            dump = drive / "db-dumps/monday.sql"
            dump.parent.mkdir()
            dump.write_text("the only copy")
            self.foreign.add(dump)
            if Trait.BARE_POLICY in self.traits:
                shutil.move(drive / "removed/limit", drive / ".minio.sys/config/iam/policies/limit")

    def _use(self, store):
        s3 = store.client()
        for _ in range(_WRITES_PER_RELEASE):
            self._write(s3, self._draw.choice(BUCKETS), self._draw.choice(self._keys))
        self._change_settings(store)
        self._change_identities(store)

    def _write(self, s3, bucket, key):
        draw = self._draw
        if s3.get_bucket_versioning(Bucket=bucket).get("Status") == "Suspended":
            key = f"suspended/{key}"  # Such a write can destroy an older version in MinIO 2024.02.
        where = {"Bucket": bucket, "Key": key}
        action = draw.choice(["put"] * 4 + ["parts", "copy", "tag", "delete", "purge", "switch"])
        listed = s3.list_object_versions(Bucket=bucket).get("Versions", [])
        ids = [row["VersionId"] for row in listed if row["Key"] == key]
        if action == "switch":
            _set_versioning(s3, "switched", draw.choice(["Enabled", "Suspended"]))
        elif key.endswith("/"):
            s3.put_object(**where)
        elif action == "parts":
            put_parts(s3, bucket, key, {draw.randint(1, 3): draw.choice(_SIZES[1:])})
        elif action == "copy":
            s3.copy_object(**where, CopySource="plain/probe")
        elif action == "tag" and ids:
            s3.put_object_tagging(**where, VersionId=draw.choice(ids), Tagging=self._tags())
        elif action == "delete" and ids:
            s3.delete_object(**where)
        elif action == "purge" and ids:
            s3.delete_object(**where, VersionId=draw.choice(ids))
        else:
            body = draw.randbytes(draw.choice(_SIZES))
            s3.put_object(**where, Body=body, Metadata={"number": str(draw.randrange(100))})

    def _tags(self):
        return {"TagSet": [{"Key": "number", "Value": str(self._draw.randrange(100))}]}

    def _change_settings(self, store):
        draw = self._draw
        store.client().put_bucket_tagging(Bucket=draw.choice(BUCKETS), Tagging=self._tags())
        # No user's rights are probed there, because MinIO applies a bucket policy only to
        # anonymous requests, and SOS to all.
        self._mc(
            store,
            f"anonymous set {draw.choice(['download', 'none'])} old/{draw.choice(BUCKETS)}/public",
            f"ilm rule add --expire-days {draw.randint(30, 900)} old/{draw.choice(BUCKETS)}",
        )

    def _change_identities(self, store):
        draw = self._draw
        if self._users:
            user = self._users.pop(draw.randrange(len(self._users)))
            self._mc(store, f"admin user {draw.choice(['remove', 'disable'])} old {user}")
        for _ in range(2):
            self._add_user(store, draw.choice(["readonly", "readwrite"]))

    def _add_user(self, store, policy_name):
        name = f"user{len(self._access_keys)}"
        self._users.append(name)
        self._access_keys.append(name)
        commands = [f"admin user add old {name} {name}-secret"]
        if self._draw.random() < 0.5:
            commands.append(f"admin policy attach old {policy_name} --user {name}")
        else:
            commands.append(f"admin group add old {name}-team {name}")
            commands.append(f"admin policy attach old {policy_name} --group {name}-team")
        if self._draw.random() < 0.5:
            self._access_keys.append(f"{name}-app")
            limit = self._draw.choice(["", "--policy limit.json"])
            keys = f"--access-key {name}-app --secret-key {name}-app-secret"
            commands.append(f"admin user svcacct add old {name} {limit} {keys}")
        self._mc(store, *commands)

    def _finish(self, store):
        self._add_user(store, "limit")
        self._mc(store, "rb --force old/removed", "mb old/newest")
        if Trait.EVENT_RULE in self.traits:
            self._mc(store, "event add old/plain arn:minio:sqs::HOOK:webhook --event put")
        self._add_losses(store)
        self.observed = self.observe(store)
        assert self.observed[self._users[-1]] == [False, True, False], "MinIO applies the policy"

    def _add_losses(self, store):
        s3 = store.client()
        if Trait.COMPRESSED_OBJECT in self.traits:
            self._put_unreadable(s3, "server.log")
        if Trait.ENCRYPTED_OBJECT in self.traits:
            encrypted = {"Body": content(300_000), "ServerSideEncryption": "AES256"}
            s3.put_object(Bucket="versioned", Key="salaries", **encrypted)
        if Trait.UNFINISHED_UPLOAD in self.traits:
            upload = {"Bucket": "plain", "Key": "unfinished"}
            upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
            s3.upload_part(**upload, PartNumber=1, Body=content(1000))
        if Trait.EXCLUDED_FOLDERS in self.traits:
            self._mc(store, "version enable --exclude-folders old/newest")
        if Trait.SERVER_CONFIGURATION in self.traits:
            self._mc(store, "admin config set old scanner speed=slow")

    def _put_unreadable(self, s3, key):
        """Give the key a readable version too, which is too small to be compressed."""
        put = partial(s3.put_object, Bucket="versioned", Key=key)
        for is_readable in self._draw.sample([True, False], 2):
            if is_readable:
                put(Body=b"readable")
            else:
                reply = put(Body=content(300_000))
                self.unreadable.add(("versioned", key, reply["VersionId"]))


def _variables(traits, webhook_url):
    variables = {}
    if Trait.KMS_KEY in traits:
        variables["MINIO_KMS_SECRET_KEY"] = f"my-key:{base64.b64encode(content(32)).decode()}"
    if Trait.EVENT_RULE in traits:
        variables["MINIO_NOTIFY_WEBHOOK_ENABLE_HOOK"] = "on"
        variables["MINIO_NOTIFY_WEBHOOK_ENDPOINT_HOOK"] = webhook_url
    return variables


def _client(store, name):
    return replace(store, access_key=name, secret_key=f"{name}-secret").client()


def _set_versioning(s3, bucket, status):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})


def _fetch_unlisted(s3, bucket, key):
    head = s3.head_object(Bucket=bucket, Key=key)
    entry = head | {"Key": key, "VersionId": "null", "Size": head["ContentLength"]}
    return fetch_version(s3, bucket, entry)


def _settings(s3, bucket):
    def read(call, field):
        try:
            return call(Bucket=bucket).get(field, [])
        except ClientError as error:
            if error.response["ResponseMetadata"]["HTTPStatusCode"] != 404:
                raise
            return []

    lifecycle = read(s3.get_bucket_lifecycle_configuration, "Rules")
    events = read(s3.get_bucket_notification_configuration, "QueueConfigurations")
    return {
        "versioning": read(s3.get_bucket_versioning, "Status"),
        "tags": read(s3.get_bucket_tagging, "TagSet"),
        "lifecycle": {rule["ID"]: rule["Expiration"]["Days"] for rule in lifecycle},
        "events": [(rule["QueueArn"], rule["Events"]) for rule in events],
    }

"""Mirrors and imports between two stores, and the backups of an intact and of a damaged store."""

from tests.support.cluster.fragments import flip_bit
from tests.support.cluster.identity import allow, aws_client, policy
from tests.support.cluster.nodes import MASTER_KEY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from tests.support.release.interface.admin_port import sealed
from tests.support.release.interface.observer import BLOB, WAIT_S

BUCKET = "pinned"


def run(observer):
    key_flag = f"--master-key-file={observer.file('master-key', MASTER_KEY)}"
    with observer.single_node("source", key_flag) as source:
        source.s3.create_bucket(Bucket=BUCKET)
        source.s3.put_object(Bucket=BUCKET, Key="blob", Body=BLOB)
        with observer.single_node("target") as target:
            _import(source, target)
            _mirror_commands(source, target)
            _mirror_routes(source, target)
            _protection(source, target)
        _backup_routes(source)
        _backup_commands(source, key_flag)
        _damage(source)


def _import(source, target):
    origin = ("--from", source.node.endpoint)
    target.json("import", *origin)
    source.s3.put_object(Bucket=BUCKET, Key="later", Body=b"")
    target.json("import", *origin, "--verify", case="a difference", code=1)


def _mirror_commands(source, target):
    addition = (BUCKET, "--from", source.node.endpoint, "--adopt", "--bandwidth=50MiB")
    patience = f"--timeout={WAIT_S}s"
    # The target has no master key, so this default fills `promotion_warnings`.
    rules = [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]
    source.s3.put_bucket_encryption(
        Bucket=BUCKET, ServerSideEncryptionConfiguration={"Rules": rules}
    )
    target.json("mirror create", *addition)
    target.json("mirror wait", BUCKET, patience)
    target.json("mirror verify", BUCKET)
    target.json("mirror list")
    target.call("GET /mirrors")
    target.status_field("mirrors", lambda rows: rows and rows[0]["reached_ms"])
    target.metrics("sos_mirror_", "lag_seconds", "reached_timestamp_seconds")
    target.json("mirror set", BUCKET, "--bandwidth=60MiB")
    target.json("mirror pause", BUCKET)
    source.s3.delete_object(Bucket=BUCKET, Key="later")
    target.json("mirror verify", BUCKET, case="a difference", code=1)
    target.json("mirror resume", BUCKET)
    target.json("mirror promote", BUCKET, "--yes", patience)
    _add_mirror(source, target, "removed")
    target.json("mirror delete", "removed", "--yes")


def _add_mirror(source, target, bucket):
    source.s3.create_bucket(Bucket=bucket)
    source.s3.put_object(Bucket=bucket, Key="small", Body=b"")
    target.s3.create_bucket(Bucket=bucket)
    target.call(
        "POST /mirrors",
        bucket=bucket,
        url=source.node.endpoint,
        access_key=ROOT_ACCESS_KEY,
        sealed_secret_key=sealed(ROOT_SECRET_KEY),
        bandwidth_bytes_per_s=50 << 20,
        adopt=True,
    )
    target.call_until(
        "GET /mirrors", lambda reply: reply["mirrors"][0]["reached_ms"], bucket=bucket
    )


def _mirror_routes(source, target):
    _add_mirror(source, target, "first")
    target.call("POST /mirrors/set", bucket="first", bandwidth_bytes_per_s=60 << 20)
    for verb in ("pause", "resume", "sync"):
        target.call(f"POST /mirrors/{verb}", bucket="first")
    target.call_until("POST /mirrors/promote", lambda reply: reply["mirrors"], bucket="first")

    _add_mirror(source, target, "second")
    source.json("bucket delete", "second", "--force")
    target.call_until("GET /mirrors", lambda reply: reply["mirrors"][0]["error"])
    target.json("mirror list")
    target.status_field("mirrors", lambda rows: rows[0]["error"])
    target.call_until("POST /mirrors/remove", lambda reply: reply["mirrors"], bucket="second")


def _protection(source, target):
    """Move a bucket whose policy names two users, of whom the target has one."""
    bucket = "protected"
    origin = ("--from", source.node.endpoint)
    iam = aws_client(source.node, "iam")
    users = [iam.create_user(UserName=name)["User"]["Arn"] for name in ("both", "absent")]
    target.json("user create", "both")
    for name in (bucket, "imported"):
        source.s3.create_bucket(Bucket=name)
        grant = allow("s3:GetObject", f"arn:aws:s3:::{name}/*", Principal={"AWS": users})
        source.s3.put_bucket_policy(Bucket=name, Policy=policy(grant))
    target.json("import", *origin, "--bucket=imported")
    target.call("POST /buckets/allow-namesakes", name="imported")
    target.json("mirror create", bucket, *origin)
    target.json("mirror wait", bucket, f"--timeout={WAIT_S}s")
    target.call("GET /mirrors/protection", bucket=bucket, command="promote")
    target.call("GET /findings")
    target.json("mirror promote --dry-run", bucket)
    target.json("mirror promote", bucket, "--yes", f"--timeout={WAIT_S}s")
    target.json("bucket allow-namesakes", bucket)
    _add_mirror(source, target, "deleted")
    target.json("mirror delete", "deleted", "--yes")


def _backup_routes(admin):
    admin.call("POST /bulk/session")
    admin.call("POST /backup/abort", hold=admin.call("POST /backup/begin")["hold"])
    begun = admin.call("POST /backup/begin", lease_s=600)
    admin.call("POST /backup/renew", hold=begun["hold"])
    admin.call("POST /backup/narrow", hold=begun["hold"], index=begun["index"])
    admin.call("POST /backup/end", hold=begun["hold"], index=begun["index"], size_bytes=1)
    admin.status_field("last_backup")
    admin.metrics("sos_backup_last_success_", "bytes", "timestamp_seconds")


def _backup_commands(admin, key_flag):
    observer, directory = admin.observer, admin.observer.directory
    backups = directory / "backups"
    observer.json("snapshot create", BUCKET, "kept", "--endpoint", admin.node.endpoint)
    for _ in range(2):
        admin.json("backup create", backups, "--no-encryption")
    observer.json("backup list", backups)
    observer.json("backup verify", backups)
    observer.json("backup prune", backups, "--keep-last=1")
    (directory / "disk").mkdir()
    places = ("--data", directory / "restored", "--blob-dir", directory / "disk")
    observer.json("restore", backups, *places, key_flag)
    admin.json(f"restore --bucket={BUCKET}", backups, "--into=restored", "--snapshot=kept")
    admin.json("restore --missing", backups)


def _damage(admin):
    observer, backups = admin.observer, admin.observer.directory / "incomplete"
    failure = {"case": "a damaged blob", "code": 1}
    for file in admin.node.data.glob("blobs/??/*"):
        flip_bit(file)
    admin.run("scrub --now", **failure)
    admin.call_until("GET /damaged", lambda reply: reply[admin.node.name])
    admin.json("scrub --now", **failure)
    admin.json("scrub", case=failure["case"])
    admin.get("/scrub", case=failure["case"])
    admin.json("backup create", backups, "--no-encryption", **failure)
    observer.json("backup verify", backups, **failure)
    admin.json("restore --missing", backups, **failure)
    admin.json(f"restore --bucket={BUCKET}", backups, "--into=partial", **failure)

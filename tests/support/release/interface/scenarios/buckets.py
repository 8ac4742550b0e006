"""One node with a bucket that uses every feature, and the node's master keys and disks."""

from tests.support.cluster.disks import unmount
from tests.support.cluster.nodes import MASTER_KEY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from tests.support.cluster.operator import error_code
from tests.support.cluster.webhooks import Receiver, notify
from tests.support.release.interface.observer import BLOB, json_lines

BUCKET = "pinned"


def run(observer):
    keys = observer.file("master-keys", MASTER_KEY)
    with observer.single_node("store", "--master-key-file", keys, "--s3-compat=minio") as admin:
        admin.json("bucket create", BUCKET)
        admin.json("bucket changes enable", BUCKET)
        versioning = {"Status": "Enabled"}
        admin.s3.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration=versioning)
        _encryption(admin)
        _snapshots(admin)
        _versioning_and_expiry(admin)
        _pause_lifecycle(admin)
        _settings(admin)
        _usage(admin)
        _webhooks(admin)
        _feed(admin)
        _trace(admin)
        _master_key(admin, keys)
        _disks(admin)
        _compaction(admin)
        _undo(admin)
        _bench(admin)


def _encryption(admin):
    admin.wait_status(lambda status: (status["master_key"] or {}).get("current"), "a key is in use")
    admin.json("encryption enable")
    admin.json("encryption show")
    admin.json("encryption show")
    admin.call("POST /encryption", is_enabled=True)
    admin.call("GET /encryption")


def _snapshots(admin):
    def on_bucket(command, *arguments):
        admin.observer.json(command, BUCKET, *arguments, "--endpoint", admin.node.endpoint)

    on_bucket("bucket history", "--keep=1h")
    on_bucket("snapshot schedule", "--every=1d", "--keep=2")
    for key in ("a/changed", "a/deleted"):
        admin.s3.put_object(Bucket=BUCKET, Key=key, Body=BLOB)
    on_bucket("snapshot create", "first")
    for key in ("a/changed", "a/added"):
        admin.s3.put_object(Bucket=BUCKET, Key=key, Body=b"new")
    admin.s3.delete_object(Bucket=BUCKET, Key="a/deleted")
    on_bucket("snapshot list")
    on_bucket("snapshot find", "a/deleted")
    on_bucket("snapshot diff", "first")
    on_bucket("snapshot rollback", "first", "--prefix=a/", "--yes")
    on_bucket("bucket fork", "forked", "--snapshot=first")
    on_bucket("snapshot delete", "first")


def _versioning_and_expiry(admin):
    for verb in ("disable", "enable", "show"):
        admin.json(f"bucket versioning {verb}", BUCKET)
    ages = ("--objects=30d", "--old-versions=7d", "--uploads=1d")
    admin.json("bucket expiry set", BUCKET, "--prefix=logs/", *ages, "--yes")
    admin.json("bucket expiry show", BUCKET)
    (rule,) = admin.s3.get_bucket_lifecycle_configuration(Bucket=BUCKET)["Rules"]
    admin.json("bucket expiry set", BUCKET, "--prefix=tmp/", *ages, "--yes")
    admin.json("bucket expiry delete", BUCKET, rule["ID"], "--yes")


def _pause_lifecycle(admin):
    admin.call("POST /lifecycle/pause", bucket=BUCKET, reason="operator")
    admin.json("lifecycle pause")
    admin.json("lifecycle pause", BUCKET)
    admin.json("lifecycle show")
    admin.json("lifecycle show")
    admin.call("GET /lifecycle")


def _settings(admin):
    admin.call("POST /buckets/quota", name=BUCKET, bytes=1 << 30, objects=100_000)
    admin.json("bucket public", BUCKET, "--prefix=a/")
    admin.call("POST /buckets/public", name=BUCKET, prefix="b/")
    admin.json("bucket quota", BUCKET, "--bytes=2GiB")
    admin.json("bucket erasure", BUCKET, "disable")
    admin.call("POST /buckets/erasure", name=BUCKET, enabled=True)
    for verb in ("enable", "show", "disable"):
        admin.json(f"bucket drop-leading-slash {verb}", BUCKET)
    admin.call("GET /buckets/settings", name=BUCKET)
    admin.json("bucket show", BUCKET)
    admin.json("bucket show", BUCKET)
    admin.call("GET /buckets/info", name=BUCKET)
    admin.json("bucket list")
    admin.call("GET /buckets")
    admin.json("bucket private", BUCKET)
    admin.call("POST /buckets/private", name=BUCKET)
    admin.metrics("sos_bucket_", "quota_bytes", "quota_used_ratio", "snapshots", "retained_bytes")


def _usage(admin):
    admin.call_until("GET /buckets/ranking", lambda reply: reply["growing"], range="day")
    admin.call("GET /buckets/usage", name=BUCKET)


def _webhooks(admin):
    with Receiver() as receiver:
        admin.json("webhook create", "first", receiver.url)
        admin.json("webhook delete", "first")
        admin.json("webhook create", "first", receiver.url)
        admin.call("POST /webhooks", name="second", url=receiver.url, auth_token="token")
        events = ["s3:ObjectCreated:*", "s3:ObjectAccessed:*"]  # The second fills `never_fires`.
        notify(admin.s3, BUCKET, "first", Events=events, QueueArn="arn:minio:sqs::first:webhook")
        notify(admin.s3, "forked", "second")
        receiver.answer = 503
        admin.call("POST /webhooks/test", name="first")
        admin.s3.put_object(Bucket=BUCKET, Key="announced", Body=b"")
        admin.status_field("webhooks", lambda rows: any(row["failing_since_ms"] for row in rows))
        admin.call_until("GET /webhooks", lambda reply: reply["webhooks"][0]["last_error"])
        admin.json("webhook list")
        admin.metrics("sos_webhook_", "failing", "lag_seconds", "requests_total")
        admin.json("webhook delete", "first", "--force")
        admin.call("POST /webhooks/remove", name="second", force=True)


def _feed(admin):
    admin.json("bucket changes enable", BUCKET, "--keep=1h")
    admin.call("POST /buckets/changes/enable", name=BUCKET, keep_s=7200)
    admin.json("bucket changes show", BUCKET)
    admin.json("bucket changes show", BUCKET)
    admin.call("GET /buckets/changes", name=BUCKET)
    admin.metrics("sos_feed_", "keep_seconds", "newest_event_timestamp_seconds")
    flags = ("--no-follow", "--endpoint", admin.node.endpoint)
    for event in json_lines(admin.observer.run("watch --json", BUCKET, *flags)):
        admin.observer.record("sos watch --json", event)
    admin.json("bucket changes disable", BUCKET)
    admin.call("POST /buckets/changes/disable", name=BUCKET)


def _trace(admin):
    def after_request(result):
        """A trace misses the requests before its start, so each poll makes another one."""
        error_code(admin.s3.get_object, Bucket=BUCKET, Key="missing")
        return result

    with admin.observer.running("trace --json", admin.admin_flag) as output:
        rows = admin.wait(lambda: after_request(json_lines(output.read_text())), "a traced request")
    admin.observer.record("sos trace --json", rows[0])
    admin.call_until(
        "POST /trace",
        lambda reply: after_request(any(batch["requests"] for batch in reply["batches"])),
        trace="0123456789abcdef",
        key="missing",
    )


def _master_key(admin, file):
    admin.call("POST /master-key/rotate")
    file.write_text(f"{MASTER_KEY}\n{bytes(range(32)).hex()}\n")
    admin.wait_status(
        lambda status: len(status["master_key"]["members"][0]["keys"]) == 2, "the key is loaded"
    )
    admin.json("master-key rotate")
    admin.status_field("master_key", lambda keys: keys["removable"])
    admin.json("master-key show")
    admin.json("master-key show")
    admin.metrics("sos_master_key", "s_in_use")


def _disks(admin):
    paths = [admin.observer.directory / f"disk-{number}" for number in range(5)]
    for path in paths:
        path.mkdir()
    admin.json("disk add", paths[0])
    for path in paths[1:]:
        admin.call("POST /disks/add", path=str(path))
    admin.json("disk drain", paths[2])
    admin.call("POST /disks/drain", path=str(paths[1]))
    unmount(paths[3])
    unmount(paths[4])
    admin.call_until(
        "GET /disks",
        lambda reply: sum(row["state"] in ("missing", "failed") for row in reply["disks"]) == 2,
    )
    admin.json("disk list")
    admin.json("disk remove", paths[3])
    admin.call("POST /disks/remove", path=str(paths[4]))


def _compaction(admin):
    admin.call("POST /compaction", name=admin.node.name, request="0123")
    admin.json("compact")
    admin.call_until("GET /compaction", lambda reply: reply["nodes"][0]["phase"] == "idle")


def _undo(admin):
    admin.call("POST /buckets", name="empty", account="root")
    admin.call("POST /buckets/delete", name="empty")
    admin.json("bucket delete", "forked", "--force")
    admin.json("lifecycle resume", BUCKET)
    admin.call("POST /lifecycle/resume")
    admin.json("encryption disable")


def _bench(admin):
    store = f"""
        [store]
        endpoints = ["{admin.node.endpoint}"]
        access_key = "{ROOT_ACCESS_KEY}"
        secret_key = "{ROOT_SECRET_KEY}"
    """
    load = ("--operation=put", "--size=1KiB", "--connections=1", "--seconds=0.2", "--rounds=1")
    admin.observer.json("bench", "--stores", admin.observer.file("stores.toml", store), *load)

"""`sos mirror` between two real clusters."""

import asyncio
import json
import os
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from click.testing import CliRunner

from sos.base.crypto.key_wrapping import WrappedKey
from sos.base.timing.clock import SystemClock
from sos.catalog.schema.mirroring.mirrors import MirrorSource
from sos.cli.commands import sos
from sos.cli.mirror.client import MirrorClient
from sos.cli.mirror.verification import is_changing
from sos.config.master_key import MasterKeys
from sos.mirror.client import SourceClient
from sos.service.mirror.messages import PROTOCOL_LEVEL, Round
from sos.shared.mirrors import Mismatch
from tests.support.cluster.mirror_commands import failure, follow, new_key, prefix_key, put, rows
from tests.support.cluster.mirrors import TARGET_MASTER_KEY, listing, two_sites
from tests.support.cluster.nodes import MASTER_KEY
from tests.support.cluster.objects import blob_file, blobs_on_disk
from tests.support.cluster.operator import error_code, post, refusal, run, run_json

# Two bodies with the same MD5, and so with the same ETag.
TWIN = bytes.fromhex(
    "d131dd02c5e6eec4693d9a0698aff95c2fcab58712467eab4004583eb8fb7f89"
    "55ad340609f4b30283e488832571415a085125e8f7cdc99fd91dbdf280373c5b"
    "d8823e3156348f5bae6dacd436c919c6dd53e2b487da03fd02396306d248cda0"
    "e99f33420f577ee8ce54b67080a80d1ec69821bcb6a8839396f9652b6ff72a70"
)
OTHER_TWIN = bytes(b ^ 128 * (at in (19, 45, 59, 83, 109, 123)) for at, b in enumerate(TWIN))
TAGS = {"TagSet": [{"Key": "k", "Value": "v"}]}


@pytest.fixture(scope="module")
def clock(tmp_path_factory):
    """The offset of the target's clock, in seconds."""
    path = tmp_path_factory.mktemp("clock") / "offset"
    path.write_text("0")
    return path


@pytest.fixture(scope="module")
def sites(tmp_path_factory, clock):
    environment = {"SOS_MASTER_KEY": TARGET_MASTER_KEY, "SOS_TEST_CLOCK_FILE": str(clock)}
    proxied = {"SOS_MASTER_KEY": MASTER_KEY, "SOS_TRUSTED_PROXIES": "127.0.0.1"}
    with two_sites(
        tmp_path_factory.mktemp("sites"), source_environment=proxied, target_environment=environment
    ) as started:
        started.source_s3.meta.events.register(  # SSE-C needs HTTPS.
            "before-send.s3",
            lambda request, **_: request.headers.update({"X-Forwarded-Proto": "https"}),
        )
        yield started


@pytest.fixture
def bucket(sites, clock):
    name = f"b-{uuid.uuid4().hex[:8]}"
    sites.source_s3.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True)
    yield name
    sites.link.heal()
    sites.link.delay_s = 0
    clock.write_text("0")
    sites.mirror("delete", "--all", "--yes")


def problems(report):
    return {one["key"]: one["problem"] for one in report["differences"]}


def source_snapshots(sites, bucket):
    words = ["snapshot", "list", bucket, "--json", "--data", str(sites.source.nodes[0].data)]
    return json.loads(CliRunner().invoke(sos, words).stdout)["snapshots"]


@contextmanager
def repeating(step):
    done = threading.Event()

    def repeat():
        while not done.wait(0.03):
            step()

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(repeat)
        try:
            yield
        finally:
            done.set()
        running.result()


def test_add_explains_each_mistake_and_changes_nothing(sites, bucket, tmp_path):
    (source,), (target,), url = sites.source.nodes, sites.target.nodes, sites.link.url
    (tmp_path / "ca").write_text("no certificate")
    (tmp_path / "huge").write_text("x" * 100_000)
    https = url.replace("http", "https")
    for words, expected in [
        (f"--from {url}", "either BUCKET or --all"),
        (f"{bucket} --all --from {url}", "either BUCKET or --all"),
        (f"absent --from {url}", "no bucket absent"),
        (f"{bucket} --from {url}/{bucket}", "without a bucket"),
        (f"{bucket} --from {url.replace('//', '//me:hidden@')}", "without a bucket or a key"),
        (f"{bucket} --from {url.removeprefix('http://')}", "must start with http"),
        (f"{bucket} --from {target.endpoint}", "the source is this cluster"),
        (f"{bucket} --from http://127.0.0.1:{source.admin_port}", "not the S3 port"),
        (f"{bucket} --from {url} --ca-file {tmp_path}/ca", "needs a source URL with https"),
        (f"{bucket} --from {https} --ca-file {tmp_path}/ca", "no valid PEM"),
        (f"{bucket} --from {https} --ca-file {tmp_path}/huge", "exceeds"),
        (f"{bucket} --from {url} --force", "needs --adopt"),
        (f"{bucket} --from {url} --bandwidth fast", "--bandwidth"),
    ]:
        message = failure(sites, "create", *words.split())
        assert expected in message
        assert "hidden" not in message
    for key, expected in [
        (("", ""), "set AWS_ACCESS_KEY_ID"),
        (("unknown", "secret"), "does not accept the access key"),
        (("two words", "secret"), "visible ASCII"),
        ((sites.key[0], "two\nlines"), "one line"),
        ((sites.key[0], "wrong"), "rejects the secret key"),
        (new_key(sites, "--policy", "read-write"), "SOSMirrorAccess"),
    ]:
        assert expected in failure(sites, "create", bucket, "--from", url, key=key)
    sites.target_s3.create_bucket(Bucket=bucket)
    assert "--adopt" in failure(sites, "create", bucket, "--from", url)
    sites.link.cut()
    message = failure(sites, "create", bucket, "--from", url)
    assert "cannot reach the source" in message
    assert "http:// or https://" in message
    assert rows(sites, "list") == []


def test_adopting_from_an_empty_bucket_needs_force(sites, bucket):
    sites.target_s3.create_bucket(Bucket=bucket)
    sites.target_s3.put_object(Bucket=bucket, Key="only-copy")
    assert "is empty" in failure(sites, "create", bucket, "--adopt", "--from", sites.link.url)
    assert rows(sites, "list") == []
    sites.add(bucket, "--adopt", "--force")
    rows(sites, "wait", bucket)
    assert not listing(sites.target_s3, bucket)


def test_a_bucket_never_follows_its_own_mirror(sites, bucket, tmp_path, request):
    (source,), (target,) = sites.source.nodes, sites.target.nodes
    back = {"node": source, "key": prefix_key(target, bucket, tmp_path)}
    request.addfinalizer(lambda: sites.mirror("delete", "--all", "--yes", **back))
    follow(sites, bucket)
    words = ("--from", target.endpoint, "--adopt", "--force")
    assert "a mirror of this cluster" in failure(sites, "create", bucket, *words, **back)
    rows(sites, "create", "--all", *words, **back)
    assert "nothing was compared" in failure(sites, "verify", "--all", **back)
    sites.target_s3.create_bucket(Bucket=f"{bucket}-own")
    sites.source.wait(lambda: len(rows(sites, "list", **back)) == 2, "the new bucket is found")
    assert [one["bucket"] for one in rows(sites, "verify", "--all", **back)] == [f"{bucket}-own"]
    put(sites, bucket, "still-writable")


def test_verify_names_the_keys_that_it_could_not_compare(sites, bucket, monkeypatch):
    follow(sites, bucket)
    rows(sites, "pause", bucket)

    def write_again(*_):
        put(sites, bucket, "hot", os.urandom(8))
        return [{"caught_up": True}]

    write_again()
    monkeypatch.setattr(MirrorClient, "catch_up", write_again)
    done = sites.mirror("verify", bucket)
    assert f"{bucket}/hot: not compared" in done.stdout
    assert "1 key(s) were not verified" in done.stderr


def test_commands_and_routes_need_an_existing_mirror(sites):
    commands = ("pause", "resume", "wait", "verify", "promote", "delete", "set --bandwidth 0")
    for command in commands:
        assert "no mirror of absent" in failure(sites, *command.split(), "absent")
        assert "no mirrors" in failure(sites, *command.split(), "--all")
    for path in ("", "/set", "/pause", "/resume", "/sync", "/promote", "/remove"):
        for body in ({}, {"bucket": "x" * 600}, {"bucket": "*", "typo": 1}):
            assert post(sites.target.nodes[0], f"/mirrors{path}", **body).status == 400


def test_set_changes_the_key_and_the_url_without_a_new_copy(sites, bucket):
    old, new = (new_key(sites, "--policy", "SOSMirrorAccess") for _ in range(2))
    put(sites, bucket, "large", os.urandom(300_000))
    follow(sites, bucket, key=old)
    assert "the mirror exists" in failure(sites, "create", bucket, "--from", sites.link.url)
    assert "secret key" in failure(sites, "set", bucket, "--new-key", key=(new[0], "wrong"))
    before_bytes = sites.link.received_bytes
    rows(sites, "set", bucket, "--new-key", key=new)
    assert rows(sites, "wait", bucket)[0]["access_key"] == new[0]
    assert sites.link.received_bytes - before_bytes < 100_000
    sites.link.cut()
    rows(sites, "set", bucket, "--bandwidth", "5MiB")
    rows(sites, "set", bucket, "--from", sites.source.nodes[0].endpoint)
    put(sites, bucket, "later")
    rows(sites, "wait", bucket)
    assert listing(sites.target_s3, bucket).keys() == {"large", "later"}
    assert "MiB/s" in sites.mirror("list").stdout
    shown = json.dumps(rows(sites, "list")) + sites.target.nodes[0].log_path.read_text()
    assert "mirror.set" in shown
    assert not [secret for _, secret in (old, new) if secret in shown]


@pytest.mark.long_except("-7200")
@pytest.mark.parametrize("offset_s", [-7200, 7200])
def test_wait_covers_earlier_writes_whatever_the_clocks_say(sites, bucket, clock, offset_s):
    clock.write_text(str(offset_s))
    follow(sites, bucket)
    sites.link.cut()
    put(sites, bucket, "key")
    assert not rows(sites, "wait", bucket, "--timeout", "1s", exit_code=1)[0]["caught_up"]
    sites.link.delay_s = 0.2
    sites.link.heal()
    rows(sites, "wait", bucket, "--timeout", "2m")
    sites.link.cut()
    assert run_json(sites.target.nodes[0], "bucket", "show", bucket)["objects"] == 1


@pytest.mark.long
def test_wait_outlasts_a_restart_of_its_node(sites, bucket, monkeypatch):
    (target,) = sites.target.nodes
    follow(sites, bucket)
    sites.link.cut()
    put(sites, bucket, "key")
    polled, poll = threading.Event(), MirrorClient.rows
    monkeypatch.setattr(MirrorClient, "rows", lambda client: polled.set() or poll(client))
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(rows, sites, "wait", bucket, "--timeout", "2m")
        assert polled.wait(60)
        target.kill()
        sites.target.start()
        sites.link.heal()
        assert waiting.result()[0]["caught_up"]
    assert "key" in listing(sites.target_s3, bucket)


def test_wait_fails_for_a_paused_mirror_until_it_resumes(sites, bucket):
    follow(sites, bucket)
    rows(sites, "pause", bucket)
    put(sites, bucket, "key")
    assert "paused" in failure(sites, "wait", bucket)
    assert not listing(sites.target_s3, bucket)
    assert f"resumed the mirror of {bucket}\n" in sites.mirror("resume", bucket).stdout
    rows(sites, "wait", bucket)
    assert "key" in listing(sites.target_s3, bucket)


def test_verify_finds_differences_although_the_mirror_claims_to_be_current(
    sites, bucket, monkeypatch
):
    s3 = sites.source_s3
    for key in ("same", "deleted", "tagged", "held", "described", "twin"):
        put(sites, bucket, key, TWIN)
    follow(sites, bucket)
    rows(sites, "pause", bucket)
    put(sites, bucket, "new \x1b+é")
    put(sites, bucket, "twin", OTHER_TWIN)
    put(sites, bucket, "described", TWIN, Metadata={"a": "b"})
    s3.delete_object(Bucket=bucket, Key="deleted")
    s3.put_object_tagging(Bucket=bucket, Key="tagged", Tagging=TAGS)
    s3.put_object_legal_hold(Bucket=bucket, Key="held", LegalHold={"Status": "ON"})
    text = failure(sites, "verify", bucket)
    assert "new \\x1b+é: missing" in text
    assert "paused" in text
    with monkeypatch.context() as patch:
        patch.setattr(MirrorClient, "catch_up", lambda *_: [{"caught_up": True}])
        (report,) = rows(sites, "verify", bucket, exit_code=1)
    assert (report["equal"], report["different"], report["changing"]) == (1, 6, 0)
    assert problems(report) == {
        "deleted": "only in the mirror",
        "described": "differs in time, metadata",
        "held": "differs in lock",
        "new \x1b+é": "missing in the mirror",
        "tagged": "differs in tags",
        "twin": "differs in time, content, checksum",
    }
    rows(sites, "resume", bucket)
    assert rows(sites, "verify", bucket)[0]["different"] == 0
    sites.link.cut()
    assert "incomplete: " in failure(sites, "verify", bucket)


@pytest.mark.long_except("as-stored")
@pytest.mark.parametrize("encrypts", [False, True], ids=["as-stored", "encrypting-target"])
def test_deep_verify_reads_every_kind_of_object_and_finds_damage(sites, bucket, encrypts, request):
    s3, (target,) = sites.source_s3, sites.target.nodes
    if encrypts:
        assert run(target, "encryption", "enable").exit_code == 0
        request.addfinalizer(lambda: run(target, "encryption", "disable"))
    customer = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
    for number, options in enumerate(({}, {"ServerSideEncryption": "AES256"}, customer)):
        for size in (0, 10, 100_000):
            put(sites, bucket, f"{number}-{size}", os.urandom(size), **options)
        upload = {"Bucket": bucket, "Key": f"{number}-parts"}
        upload["UploadId"] = s3.create_multipart_upload(**upload, **options)["UploadId"]
        upload |= customer if options is customer else {}
        etag = s3.upload_part(**upload, PartNumber=3, Body=os.urandom(70_000))["ETag"]
        parts = {"Parts": [{"PartNumber": 3, "ETag": etag}]}
        s3.complete_multipart_upload(**upload, MultipartUpload=parts)
    follow(sites, bucket)
    before = blobs_on_disk(target)
    put(sites, bucket, "victim", os.urandom(100_000))
    assert rows(sites, "verify", bucket)[0]["equal"] == 13
    (blob,) = blobs_on_disk(target) - before
    with blob_file(target, blob).open("r+b") as file:
        file.seek(50_000)
        file.write(bytes(100))
    (report,) = rows(sites, "verify", bucket, "--deep", exit_code=1)
    assert problems(report) == {"victim": "the mirror's bytes are damaged or missing"}


@pytest.mark.long
def test_wait_and_verify_end_while_the_source_is_written(sites, bucket):
    put(sites, bucket, "cold")
    put(sites, bucket, "hot")
    with repeating(lambda: put(sites, bucket, "hot", os.urandom(8))):
        follow(sites, bucket)
        (report,) = rows(sites, "verify", bucket)
    assert report["equal"] + report["changing"] == 2


@pytest.mark.parametrize(
    ("originals", "copies", "expected"),
    [
        ("aaaa", "xxxx", False),
        ("aaaa", "-xxx", False),  # The wrong copy arrived during the first wait.
        ("abcd", "xxxx", False),  # The mirror ignores a busy key.
        ("aaaa", "----", False),
        ("abcd", "xabc", True),
        ("abcd", "----", True),  # A lock file that no round happened to see.
        ("----", "abcd", True),
    ],
)
def test_only_writes_excuse_a_mismatch(originals, copies, expected):
    samples = [
        Mismatch(key="k", problem="", original=a.strip("-").encode(), copy=b.strip("-").encode())
        for a, b in zip(originals, copies, strict=True)
    ]
    assert is_changing(samples) == expected


@pytest.mark.long
def test_verify_counts_each_key_once_across_unequal_pages(sites, bucket):
    def fill(numbers):
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda number: put(sites, bucket, f"{number:04}"), numbers))

    fill(range(0, 1200, 2))
    follow(sites, bucket)
    rows(sites, "pause", bucket)
    fill(range(1, 1200, 2))
    sites.source_s3.delete_object(Bucket=bucket, Key="1198")
    (report,) = rows(sites, "verify", bucket, exit_code=1)
    assert (report["equal"], report["different"], len(report["differences"])) == (599, 601, 100)
    rows(sites, "resume", bucket)
    rows(sites, "wait", bucket)
    assert rows(sites, "verify", bucket)[0]["equal"] == 1199


def test_promote_asks_first_and_takes_the_last_writes_and_settings(sites, bucket):
    (source,), (target,) = sites.source.nodes, sites.target.nodes
    follow(sites, bucket)
    assert "nothing was changed" in refusal(target, "mirror", "promote", bucket, stdin="n\n")
    assert "--json needs --yes" in failure(sites, "promote", bucket, "--json")
    assert error_code(sites.target_s3.put_object, Bucket=bucket, Key="k") == "AccessDenied"
    user = run_json(source, "user", "create", bucket, "--no-key")["User"]["Arn"]
    denial = {"Effect": "Deny", "Principal": {"AWS": user}, "Action": "s3:GetObject"}
    policy = {"Statement": [denial | {"Resource": f"arn:aws:s3:::{bucket}/*"}]}
    put(sites, bucket, "last")
    sites.source_s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy))
    sites.source_s3.put_bucket_tagging(Bucket=bucket, Tagging=TAGS)
    assert source_snapshots(sites, bucket)
    done = run(target, "mirror", "promote", bucket, "--timeout", "2m", stdin="y\n")
    assert "has every write" in done.stdout
    assert "policy" in done.stderr
    assert "last" in listing(sites.target_s3, bucket)
    assert sites.target_s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == TAGS["TagSet"]
    sites.target_s3.put_object(Bucket=bucket, Key="k")


@pytest.mark.long  # On an overloaded machine, the release may be left to the lease's expiry.
def test_remove_keeps_the_objects_and_frees_the_source(sites, bucket):
    put(sites, bucket, "key")
    follow(sites, bucket)
    assert "--yes" in failure(sites, "delete", bucket)
    rows(sites, "delete", bucket, "--yes")
    assert "Status" not in sites.target_s3.get_bucket_versioning(Bucket=bucket)
    assert "key" in listing(sites.target_s3, bucket)
    assert source_snapshots(sites, bucket) == []


@pytest.mark.long
def test_a_long_poll_does_not_undo_the_release_of_its_snapshots(sites, bucket):
    async def release_during_poll():
        access_key, secret_key = sites.key
        secret = WrappedKey("", secret_key.encode())
        source = MirrorSource(url=sites.link.url, access_key=access_key, secret=secret)
        async with SourceClient(source, MasterKeys(), SystemClock()) as client:
            opening = {"mirror": "m", "x-level": PROTOCOL_LEVEL}
            first = await client.call(Round, "POST", bucket, opening)
            known = {"lineage": first.lineage, "base": first.snapshot, "x-revision": first.revision}
            idle = opening | known | {"wait-s": 20}
            poll = asyncio.create_task(client.call(Round, "POST", bucket, idle))
            await asyncio.sleep(1)
            await client.release(bucket, "m")
            await poll

    asyncio.run(release_during_poll())
    assert source_snapshots(sites, bucket) == []


def test_all_adopts_and_promotes_every_mirror_that_has_a_copy(sites, bucket, tmp_path):
    key, full = prefix_key(sites.source.nodes[0], bucket, tmp_path), f"{bucket}-full"
    for s3 in (sites.source_s3, sites.target_s3):
        s3.create_bucket(Bucket=full)
    run_json(sites.target.nodes[0], "bucket", "quota", full, "--objects", "1")
    put(sites, full, "one")
    put(sites, full, "two")
    assert "--adopt" in failure(sites, "create", "--all", "--from", sites.link.url, key=key)
    added = rows(sites, "create", "--all", "--adopt", "--from", sites.link.url, key=key)
    adopted = {row["bucket"]: bool(row["adopted_snapshot"]) for row in added}
    assert adopted == {"*": False, bucket: False, full: True}
    rows(sites, "set", bucket, "--bandwidth", "1MiB")
    changed = rows(sites, "set", "--all", "--new-key", key=key)
    assert [row["bandwidth_bytes_per_s"] for row in changed] == [0, 2**20, 0]
    rows(sites, "wait", bucket)
    assert {row["state"] for row in rows(sites, "pause", "--all")} == {"paused"}
    message = failure(sites, "promote", "--all", "--yes")
    assert f"promoted {bucket}: it may lack" in message
    assert f"{full}: the first copy is incomplete" in message
    assert [row["bucket"] for row in rows(sites, "list")] == [full]

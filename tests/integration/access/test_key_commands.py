"""Access keys that expire, are imported, or have their limits changed, on three real nodes."""

import asyncio
from contextlib import closing
from types import SimpleNamespace

import pytest
from urllib3 import encode_multipart_formdata

from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.operator import (
    error_code,
    http_status,
    post,
    refusal,
    run,
    run_json,
    s3_client,
)

OBJECT = {"Bucket": "app", "Key": "in/a"}
AWS_SECRET = "wJalrXUtnFEMI/K7MDENG/bPxRfiCY+EXAMPLEKEY"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("keys")) as running:
        running.start()
        running.wait_in_sync()
        root = s3_client(running.nodes[0])
        root.create_bucket(Bucket="app")
        root.create_bucket(Bucket="other")
        root.put_object(**OBJECT)
        yield running


@pytest.fixture
def node(cluster):
    return cluster.nodes[0]


def key_row(node, access_key):
    return next(row for row in run_json(node, "key", "list") if row["access_key"] == access_key)


def import_words(access_key):
    return ("key", "create", "--access-key", access_key, "--secret-key-file", "-")


def post_form(s3):
    form = s3.generate_presigned_post("app", "form")
    body, content_type = encode_multipart_formdata({**form["fields"], "file": ("f", b"x")})
    return http_status(form["url"], body, {"Content-Type": content_type})


def test_expired_key_is_refused_on_every_node(cluster, node):
    lasting = s3_client(node, **run_json(node, "key", "create", "--expires", "1h30m"))
    assert post_form(lasting) == 204
    pair = run_json(node, "key", "create", "--expires", "1s")
    cluster.wait(lambda: key_row(node, pair["access_key"])["is_expired"], "the key to expire")

    for each in cluster.nodes:
        for signature in ("s3v4", "s3"):
            s3 = s3_client(each, **pair, signature=signature)
            assert error_code(s3.get_object, **OBJECT) == "InvalidAccessKeyId"
            assert http_status(s3.generate_presigned_url("get_object", OBJECT)) == 403
            assert post_form(s3) == 403
    assert "expired" in run(node, "key", "list").stdout
    assert "can be rotated" in refusal(node, "key", "rotate", pair["access_key"])


def test_rotation_keeps_limits_and_expiry(node):
    old = run_json(node, "key", "create", "--expires", "30d", "--bucket", "app")["access_key"]
    run_json(node, "key", "limit", old, "--access", "read")
    new = run_json(node, "key", "rotate", old)["access_key"]
    row = key_row(node, new)
    assert row == key_row(node, old) | {"access_key": new, "created": row["created"]}


@pytest.mark.parametrize(
    ("access_key", "secret_key"),
    [("AKIAIOSFODNN7EXAMPLE", AWS_SECRET), ("minioadmin", "minio123"), ("a@b.c", "pass word é!")],
)
def test_imported_pair_works_once(cluster, node, tmp_path, access_key, secret_key):
    path = tmp_path / "secret"
    path.write_bytes(f"{secret_key}\r\n".encode())
    words = ("key", "create", "--access-key", access_key, "--secret-key-file", str(path))

    assert run_json(node, *words) == {"access_key": access_key}

    assert "already exists" in refusal(node, *import_words(access_key), stdin="another secret")
    s3_client(cluster.nodes[2], access_key, secret_key).get_object(**OBJECT)
    assert secret_key not in node.log_path.read_text()


def test_blanks_around_an_imported_secret_are_dropped(node):
    run_json(node, *import_words("padded"), stdin=" my-app-secret-key \r\n")
    assert s3_client(node, "padded", "my-app-secret-key").get_object(**OBJECT)["ETag"]


def test_imported_secret_is_not_sent_in_clear(node):
    sent = bytearray()

    async def relay(reader, writer):
        upstream = await asyncio.open_connection("127.0.0.1", node.admin_port)
        await asyncio.gather(copy(reader, upstream[1]), copy(upstream[0], writer))

    async def copy(reader, writer):
        with closing(writer):
            while data := await reader.read(4096):
                sent.extend(data)
                writer.write(data)

    async def import_through_relay():
        async with await asyncio.start_server(relay, "127.0.0.1", 0) as server:
            front = SimpleNamespace(host="127.0.0.1", admin_port=server.sockets[0].getsockname()[1])
            await asyncio.to_thread(run_json, front, *import_words("relayed"), stdin=AWS_SECRET)

    asyncio.run(import_through_relay())

    assert b"relayed" in sent
    assert AWS_SECRET.encode() not in sent
    assert AWS_SECRET.encode().hex().encode() not in sent


@pytest.mark.parametrize(
    ("words", "stdin", "expected"),
    [
        (import_words(ROOT_ACCESS_KEY), "long enough", "already exists"),
        (import_words("copy"), ROOT_SECRET_KEY, "root secret"),
        (import_words("a/b/c"), "long enough", "3 to 128"),
        (import_words("!anonymous"), "long enough", "3 to 128"),
        (import_words(""), "long enough", "--access-key is empty"),
        (import_words("short"), "1234567", "8 to 128"),
        (import_words("lines"), "first line\nsecond line", "one line"),
        (import_words("empty"), "", "one line"),
        (("key", "create", "--access-key", "alone"), None, "needs both"),
        (("key", "create", "--expires", "30"), None, "such as 90s"),
        (("key", "create", "--expires", "0s"), None, "from 1s"),
        (("key", "limit", "absent", "--access", "read"), None, "no such access key"),
        (("key", "limit", ROOT_ACCESS_KEY, "--access", "read"), None, "root key cannot"),
        (("key", "limit", "absent"), None, "nothing to change"),
    ],
)
def test_bad_input_changes_no_key(node, words, stdin, expected):
    before = run_json(node, "key", "list")
    assert expected in refusal(node, *words, stdin=stdin)
    assert len(run_json(node, "key", "list")) == len(before)


def test_unsealed_secret_is_refused(node):
    assert post(node, "/keys", access_key="plain", sealed_secret_key=AWS_SECRET).status == 400


def test_changed_limits_apply_at_once_on_every_node(cluster, node):
    pair = run_json(node, "key", "create")
    deletion = {"Bucket": "app", "Delete": {"Objects": [{"Key": "gone"}]}}
    for each in cluster.nodes:
        s3 = s3_client(each, **pair)
        # Each request finds the previous limits in the gateway's cache.
        for limits, call, arguments in [
            ({"access": "read"}, s3.put_object, OBJECT),
            ({"access": "read"}, s3.delete_objects, deletion),
            ({"access": "write"}, s3.create_bucket, {"Bucket": f"new-{each.name}"}),
            ({"buckets": ["other"]}, s3.get_object, OBJECT),
            ({"prefixes": ["out/"]}, s3.put_object, OBJECT | {"Body": bytes(100_000)}),
        ]:
            s3.head_object(**OBJECT)
            assert post(node, "/keys/limit", access_key=pair["access_key"], **limits).status == 200
            assert error_code(call, **arguments) == "AccessDenied"

            words = ("--access", "admin", "--all-buckets", "--all-prefixes")
            run_json(node, "key", "limit", pair["access_key"], *words)
            call(**arguments)


def test_write_that_stays_allowed_survives_a_change_of_limits(cluster, node):
    pair = run_json(node, "key", "create")
    s3 = s3_client(cluster.nodes[1], **pair)
    for number in range(3):
        s3.head_object(**OBJECT)
        post(node, "/keys/limit", access_key=pair["access_key"], prefixes=["in/", str(number)])
        s3.put_object(Bucket="app", Key=f"in/once{number}", IfNoneMatch="*")
    assert post_form(s3) == 403


def test_a_new_key_is_described_on_standard_error(node):
    run_json(node, "account", "create", "tenant")
    limits = ("--account", "tenant", "--bucket", "app", "--prefix", "in/", "--access", "read")
    done = run(node, "key", "create", *limits)
    assert [line.split()[0] for line in done.stdout.splitlines()] == ["access", "secret"]
    [listed] = [row for row in run_json(node, "key", "list") if row["access_key"] in done.stdout]
    rights = "; ".join(listed["rights"]["lines"])
    assert f"sos: the key belongs to the account tenant, and may: {rights}\n" in done.stderr
    assert "root, and may: list, read in app/in/*" in run(node, "key", "create", *limits[2:]).stderr
    assert run_json(node, "key", "create", *limits).keys() == {"access_key", "secret_key"}


def iam_request(name, **arguments):
    create = {"action": "CreateUser", "arguments": {"UserName": "slip"}}
    return {"actions": [create, {"action": name, "arguments": {"UserName": "slip", **arguments}}]}


def test_no_route_grants_several_prefixes_in_several_buckets(node):
    buckets, prefixes = ["app", "other"], ["in/", "out/"]
    key = post(node, "/keys", buckets=["app"], prefixes=prefixes).body["access_key"]
    grant = {"Access": "read", "Buckets": buckets, "Prefixes": prefixes}
    requests = [
        ("/keys", {"buckets": buckets, "prefixes": prefixes}),
        ("/keys/limit", {"access_key": key, "buckets": buckets}),
        ("/iam", iam_request("PutUserAccess", **grant)),
        ("/iam", iam_request("AddUserAccess", **grant)),
        ("/iam", iam_request("IssueAccessKey", **grant)),
    ]
    for path, body in requests:
        response = post(node, path, **body)
        assert response.status == 400
        assert "every prefix in every bucket" in response.message
    assert key_row(node, key)["buckets"] == ["app"]
    assert post(node, "/keys", buckets=buckets, prefixes=["in/", "in/"]).status == 200


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/keys", {"account": ""}),
        ("/keys", {"access": ""}),
        ("/keys", {"buckets": [""]}),
        ("/keys", {"prefixes": [""]}),
        ("/keys", {"expires_s": ""}),
        ("/buckets", {"name": "slip", "account": ""}),
        ("/lifecycle/resume", {"bucket": ""}),
        ("/mirrors/remove", {"bucket": ""}),
        ("/iam", {"account": "", **iam_request("IssueAccessKey")}),
        ("/iam", iam_request("IssueAccessKey", UserName="")),
        ("/iam", iam_request("IssueAccessKey", PolicyDocument="")),
        ("/iam", iam_request("IssueAccessKey", PolicyDocument=" ")),
        ("/iam", iam_request("IssueAccessKey", Access="")),
        ("/iam", iam_request("IssueAccessKey", Expiration="")),
        ("/iam", iam_request("PutUserAccess", Access="read", Buckets=[""])),
    ],
)
def test_an_empty_field_does_not_select_its_default(node, path, body):
    assert post(node, path, **body).status == 400

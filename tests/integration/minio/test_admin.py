"""MinIO's admin API on a real node, with mc, minio-py and signed requests."""

import json
import subprocess
import uuid
from copy import replace

import pytest
from botocore.exceptions import ClientError

from sos.base.crypto.minio_payload import decrypt, encrypt
from tests.support.cluster.identity import allow, aws_client, policy
from tests.support.cluster.nodes import REPOSITORY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import until
from tests.support.s3 import minio_admin
from tests.support.s3.minio_admin import (
    ARN,
    SECRET,
    call,
    grant,
    new_user,
    root_of,
    signed_by,
    status,
)

node = minio_admin.node
root = minio_admin.root


def new_key(user, **fields):
    name = uuid.uuid4().hex[:12]
    fields |= {"accessKey": name, "secretKey": SECRET}
    assert status(user, "PUT add-service-account", fields) == 200
    return signed_by(user, name)


def error_of(method, **arguments):
    try:
        method(**arguments)
    except ClientError as error:
        return error.response["Error"]["Code"]
    return None


def run_client(program, arguments, root, directory):
    path = REPOSITORY / ".clients" / program
    if not path.exists():
        pytest.skip("the client is not installed: run python3 scripts/clients.py --install")
    variables = {
        "HOME": str(directory),
        "PATH": "/usr/bin:/bin",
        "MC_HOST_s": f"http://{root.access_key}:{root.secret_key}@127.0.0.1:{root.port}",
    }
    done = subprocess.run(
        [path, *arguments],
        env=variables,
        cwd=directory,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_mc_script_runs_twice(root, node, tmp_path):
    def mc(line):
        return json.loads(run_client("conda/bin/mc", ["--json", *line.split()], root, tmp_path))

    root.client().create_bucket(Bucket="app")
    (tmp_path / "app.json").write_text(policy(allow("s3:*", ARN + "app/*")))
    for _ in range(2):
        mc(f"admin user add s ann@example.com {SECRET}")
        mc("admin policy create s read-write app.json")  # SOS has a built-in policy of this name.
        mc("admin group add s staff ann@example.com")
        mc("admin policy attach s read-write --group staff")
        mc(f"admin accesskey create s ann@example.com --access-key worker --secret-key {SECRET}")
        mc("quota set s/app --size 10B")
    groups = mc("admin user info s ann@example.com")["memberOf"]
    assert groups == [{"name": "staff", "policies": ["read-write"]}]
    assert [one["state"] for one in mc("admin info s")["info"]["servers"]] == ["online"]
    worker = signed_by(root, "worker").client()
    worker.put_object(Bucket="app", Key="small", Body=b"x")
    assert error_of(worker.put_object, Bucket="app", Key="big", Body=bytes(11)) == "QuotaExceeded"
    assert error_of(worker.create_bucket, Bucket="other") == "AccessDenied"
    assert b"XMinioIAMPolicyInUse" in call(root, "DELETE remove-canned-policy?name=read-write")[1]

    mc("admin user rm s ann@example.com")
    mc(f"admin user add s ann@example.com {SECRET}")
    assert error_of(worker.list_buckets) == "InvalidAccessKeyId"
    assert error_of(signed_by(root, "ann@example.com").client().list_buckets) == "AccessDenied"
    until(lambda: '"action": "minio:remove-user"' in node.log_path.read_text(), "audited", 30)
    assert SECRET not in node.log_path.read_text()


MINIO_PY = """
import sys
from json import loads
from minio import MinioAdmin
from minio.credentials import StaticProvider

admin = MinioAdmin(endpoint=sys.argv[1], credentials=StaticProvider(*sys.argv[2:]), secure=False)
for _ in range(2):
    admin.user_add("pat", "pat-secret-1")
    admin.policy_set("readonly,diagnostics", user="pat")
    admin.add_service_account(access_key="robot", secret_key="robot-secret-1", name="one")
    admin.group_add("team", ["pat"])
admin.detach_policy(["diagnostics"], user="pat")
admin.user_disable("pat")
admin.group_disable("team")
assert loads(admin.group_info("team"))["status"] == "disabled"
admin.group_remove("team", ["pat"])
admin.group_remove("team")
assert "team" not in loads(admin.group_list())
assert loads(admin.user_list())["pat"] == {"status": "disabled", "policyName": "readonly"}
readonly = loads(admin.policy_info("readonly"))
admin.update_service_account(access_key="robot", policy=readonly, status="off")
robot = loads(admin.get_service_account("robot"))
assert (robot["name"], robot["accountStatus"], loads(robot["policy"])) == ("one", "off", readonly)
admin.delete_service_account("robot")
print(admin.get_policy_entities([], [], ["readonly"]))
"""


def test_minio_py_script_runs_twice(root, tmp_path):
    arguments = ["-c", MINIO_PY, f"127.0.0.1:{root.port}", root.access_key, root.secret_key]
    entities = json.loads(run_client("small/bin/python", arguments, root, tmp_path))
    assert entities["policyMappings"] == [{"policy": "readonly", "users": ["pat"]}]


OBJECT_ACTIONS = ["s3:GetObject", "s3:PutObject", "s3:DeleteObject"]
EVERYTHING = allow("s3:*", ARN + "*")
POLICIES = [
    ([allow("s3:*", ARN + "x-dev/*")], "shown list versions get version upload tag purge"),
    ([allow("s3:*", ARN + "x-dev")], "shown list versions"),
    ([allow("s3:ListBucket", ARN + "*-dev/*", Principal="*", Sid="")], "shown list versions"),
    ([allow("s3:*", ARN + "*key/*")], ""),
    ([allow(OBJECT_ACTIONS, ARN + "x-dev/*")], "get version upload purge"),
    ([{"effect": "Allow", "action": "s3:GetObjectVersion", "resource": ARN + "*"}], "get version"),
    ([allow(["s3:HeadBucket", "s3:ForceDeleteBucket"], ARN + "*")], ""),
    ([EVERYTHING, allow("s3:*", ARN + "x-dev/*", Effect="Deny")], "shown other"),
    (
        [EVERYTHING, allow(OBJECT_ACTIONS, ARN + "*", Effect="Deny")],
        "shown other list versions tag",
    ),
]


def abilities(s3):
    requests = {
        "list": (s3.list_objects_v2, {}),
        "versions": (s3.list_object_versions, {}),
        "get": (s3.head_object, {"Key": "key"}),
        "version": (s3.head_object, {"Key": "key", "VersionId": "null"}),
        "upload": (s3.put_object, {"Key": "new", "Tagging": "a=b"}),
        "tag": (s3.put_object_tagging, {"Key": "key", "Tagging": {"TagSet": []}}),
        "purge": (s3.delete_object, {"Key": "new", "VersionId": "null"}),
    }
    buckets = (
        [] if error_of(s3.list_buckets) else [one["Name"] for one in s3.list_buckets()["Buckets"]]
    )
    found = [word for word, name in (("shown", "x-dev"), ("other", "x-prod")) if name in buckets]
    found += [
        word
        for word, (send, more) in requests.items()
        if not error_of(send, Bucket="x-dev", **more)
    ]
    return " ".join(found)


@pytest.mark.parametrize("server", ["root", "minio"], ids=["sos", "minio"])
def test_policies_allow_the_same_as_in_minio(server, request):
    store = request.getfixturevalue(server)
    s3 = store.client()
    s3.create_bucket(Bucket="x-dev")
    s3.create_bucket(Bucket="x-prod")
    s3.put_object(Bucket="x-dev", Key="key")
    user = new_user(store)
    client = user.client()
    for statements, expected in POLICIES:
        grant(store, user, *statements)
        assert abilities(client) == expected, statements


@pytest.mark.parametrize("server", ["root", "minio"], ids=["sos", "minio"])
def test_deny_reaches_admin_calls_and_bucket_acls_as_in_minio(server, request):
    store = request.getfixturevalue(server)
    user = new_user(store)
    s3, bucket = user.client(), user.access_key
    store.client().create_bucket(Bucket=bucket)
    # MinIO ignores the resource of the action "*".
    elsewhere = (403, "AccessDenied") if server == "minio" else (200, None)
    expected, found = [], []
    for denied, *outcomes in (
        ({"Action": "*", "Resource": ARN + "*"}, 403, "AccessDenied"),
        ({"NotAction": "s3:GetObject", "Resource": ARN + "*"}, 403, "AccessDenied"),
        ({"Action": "*", "Resource": ARN + "other/*"}, *elsewhere),
        ({"Action": "s3:PutBucketPolicy", "Resource": ARN + "*"}, 200, "AccessDenied"),
    ):
        grant(store, user, allow("admin:*", ARN + "*"), EVERYTHING, {"Effect": "Deny", **denied})
        expected += outcomes
        found.append(status(user, "GET groups"))
        found.append(error_of(s3.put_bucket_acl, Bucket=bucket, ACL="private"))
    assert found == expected


def test_wildcard_does_not_open_the_iam_api(root, node):
    user = new_user(root)
    iam = aws_client(node, "iam", {"AccessKeyId": user.access_key, "SecretAccessKey": SECRET})
    for allowed, expected in (
        ({"Action": "*"}, "AccessDenied"),
        ({"NotAction": "admin:*"}, "AccessDenied"),
        ({"Action": "iam:*"}, None),
    ):
        statement = {"Effect": "Allow", "Resource": "*", **allowed}
        grant(root, user, statement, {"Effect": "Deny", "Action": "admin:*"})
        assert error_of(iam.list_users) == expected


def test_disabling_a_group_does_not_lift_its_deny(root):
    user = new_user(root)
    grant(root, user, EVERYTHING)
    for line, body in (
        ("update-group-members", json.dumps({"group": "guests", "members": [user.access_key]})),
        ("add-canned-policy?name=guests", policy(allow("s3:*", ARN + "*", Effect="Deny"))),
        ("set-user-or-group-policy?isGroup=true&policyName=guests&userOrGroup=guests", ""),
        ("set-group-status?group=guests&status=disabled", ""),
    ):
        assert status(root, f"PUT {line}", body.encode()) == 200
    assert error_of(user.client().create_bucket, Bucket="of-a-guest") == "AccessDenied"


def test_adding_a_service_account_again_keeps_its_limits(root):
    expiry = "2099-01-01T00:00:00Z"
    name = new_key(root, policy={"Statement": EVERYTHING}, expiration=expiry).access_key
    assert status(root, "PUT add-service-account", {"accessKey": name, "secretKey": SECRET}) == 200
    _, answer = call(root, f"GET info-service-account?accessKey={name}")
    shown = json.loads(decrypt(answer, root.secret_key))
    assert (shown["impliedPolicy"], shown["expiration"]) == (False, expiry)


def test_user_manages_only_its_own_credentials(root):
    user, other = new_user(root), new_user(root)
    grant(root, user, allow("*", ARN + "*"))
    key = new_key(user)
    delete = f"DELETE delete-service-account?accessKey={key.access_key}"
    new_secret = f"PUT add-user?accessKey={user.access_key}", {"secretKey": SECRET}
    assert status(user, "GET groups") == 403
    assert status(user, "PUT add-service-account", {"targetUser": other.access_key}) == 403
    assert [status(one, *new_secret) for one in (key, user)] == [403, 200]
    assert [status(one, delete) for one in (other, user, user)] == [403, 204, 404]
    grant(root, user, {"Effect": "Deny", "Action": "admin:*"})
    assert status(user, "GET list-service-accounts") == 403


def test_limited_credentials_of_an_administrator_create_none(root, node):
    admin = new_user(root)
    grant(root, admin, allow("admin:*", ARN + "any"), EVERYTHING)
    assert status(admin, "PUT add-service-account", {"targetUser": root.access_key}) == 403
    assert status(admin, f"PUT add-user?accessKey={root.access_key}", {"secretKey": SECRET}) == 409
    sts = aws_client(node, "sts", {"AccessKeyId": admin.access_key, "SecretAccessKey": SECRET})
    issued = sts.assume_role(Policy=policy(allow("admin:*", Principal="*")))["Credentials"]
    session = replace(root, access_key=issued["AccessKeyId"], secret_key=issued["SecretAccessKey"])
    for limited, token in (
        (new_key(admin, policy={"Statement": allow("admin:*")}), None),
        (new_key(admin, expiration="2099-01-01T00:00:00Z"), None),
        (session, issued["SessionToken"]),
    ):
        assert status(limited, "GET groups", token=token) == 200
        assert status(limited, "PUT add-service-account", {}, token=token) == 403


@pytest.mark.parametrize(
    ("line", "body", "expected", "text"),
    [
        ("PUT add-user?accessKey=app", b"plain", 400, b"not encrypted"),
        ("PUT add-user?accessKey=app", {"secretKey": "short"}, 400, b"secretKey"),
        ("PUT add-canned-policy?name=p", b"{}", 400, b"Statement is empty"),
        ("PUT add-canned-policy?name=p", b"\xff", 400, b"utf-8"),
        ("PUT update-group-members", b"[]", 400, b"object"),
        ("PUT set-bucket-quota?bucket=absent", b'{"quota": 1}', 404, b"NoSuchBucket"),
        ("PUT set-bucket-quota?bucket=absent", b'{"quota": -1}', 400, b"quota"),
        ("GET user-info?accessKey=nobody", b"", 404, b"XMinioAdminNoSuchUser"),
        ("POST heal/", b"", 501, b"sos scrub"),
    ],
)
def test_bad_call_gets_a_clear_error(root, line, body, expected, text):
    found, answer = call(root, line, body)
    assert found == expected
    assert text in answer


def test_signature_is_checked_before_the_body_is_decrypted(root):
    _, answer = call(signed_by(root, root.access_key), "PUT add-user?accessKey=app", b"plain")
    assert b"SignatureDoesNotMatch" in answer


def test_bucket_named_minio_holds_objects_but_no_admin_calls(root):
    s3 = root.client()
    s3.create_bucket(Bucket="minio")
    s3.put_object(Bucket="minio", Key="admin/v3/info", Body=b"mine")
    assert status(root, "PUT add-user?accessKey=app", b"x", region="us-east-1") == 400
    assert status(root, "PUT set-config-kv", b"x") == 501
    sdk = {"User-Agent": "MinIO (Linux; x86_64) minio-py/7.2.20"}
    assert status(root, "PUT update-group-members", b"x", region="us-east-1", headers=sdk) == 400
    assert call(root, "GET info", region="us-east-1", headers=sdk) == (200, b"mine")
    assert s3.list_objects_v2(Bucket="minio")["KeyCount"] == 1


@pytest.mark.parametrize(
    ("flags", "statuses"),
    [([], (501, 501)), (["--s3-compat", "minio", "--s3-iam-api", "false"], (403, 200))],
)
def test_call_that_is_turned_off_names_the_sos_command(tmp_path, flags, statuses):
    with Cluster(tmp_path, count=1, flags=flags) as cluster:
        cluster.start()
        root = root_of(cluster.nodes[0])
        found, answer = call(root, "GET list-users")
        assert (found, status(root, "GET info")) == statuses
        assert b"`sos user`" in answer


def test_payload_without_its_last_piece_is_refused():
    data = bytes(2 * 16384)
    payload = encrypt(data, SECRET)
    assert decrypt(payload, SECRET) == data
    with pytest.raises(ValueError, match="damaged"):
        decrypt(payload[: -(16384 + 16)], SECRET)


def test_deny_on_a_bucket_binds_its_quota(node, root):
    user = new_user(root)
    stranger = new_user(root)
    grant(root, user, allow("admin:SetBucketQuota"), allow("s3:*", f"{ARN}payroll", Effect="Deny"))
    pair = {"AccessKeyId": ROOT_ACCESS_KEY, "SecretAccessKey": ROOT_SECRET_KEY}
    for bucket, expected in (("not-payroll", 200), ("payroll", 403)):
        aws_client(node, "s3", pair).create_bucket(Bucket=bucket)
        request = (f"PUT set-bucket-quota?bucket={bucket}", b'{"size": 1}')
        assert status(user, *request) == expected
        assert status(stranger, *request) == 403
        assert status(root, *request) == 200
        aws_client(node, "s3", pair).delete_bucket(Bucket=bucket)


@pytest.mark.parametrize(
    ("operator", "expected"), [("StringNotEquals", 200), ("StringEquals", 403)]
)
def test_deny_on_signatures_sees_those_of_an_admin_call(node, root, operator, expected):
    user = new_user(root)
    condition = {
        operator: {"s3:signatureversion": "AWS4-HMAC-SHA256", "s3:authType": "REST-HEADER"}
    }
    deny = allow("s3:*", f"{ARN}signed", Effect="Deny", Condition=condition)
    grant(root, user, allow("admin:SetBucketQuota"), deny)
    s3 = aws_client(
        node, "s3", {"AccessKeyId": ROOT_ACCESS_KEY, "SecretAccessKey": ROOT_SECRET_KEY}
    )
    s3.create_bucket(Bucket="signed")
    assert status(user, "PUT set-bucket-quota?bucket=signed", b'{"size": 1}') == expected
    s3.delete_bucket(Bucket="signed")

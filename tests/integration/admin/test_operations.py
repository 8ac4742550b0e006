"""A node's replies and errors are those that its operations declare."""

import pytest

from sos.admin.client import AdminRefused, attempt, decode, perform, send_request
from sos.admin.operations.buckets import CREATE_BUCKET, SET_QUOTA, NewBucket, NewQuota
from sos.admin.operations.codes import COMMON_CODES
from sos.admin.operations.disks import ADD_DISK, NewDisk
from sos.admin.operations.identities import RUN_ACTIONS
from sos.admin.operations.keys import CREATE_KEY, ROTATE_ROOT_KEY, NewKey
from sos.admin.routes import ROUTES
from sos.admin.routing import Route
from sos.net.address import Address
from tests.support.cluster.nodes import ROOT_SECRET_KEY, Cluster

OPERATIONS = [route.operation for _, _, route in ROUTES.declared() if isinstance(route, Route)]
REQUIRED = {
    "access_key": "SOSABSENT",
    "action": "s3:ListAllMyBuckets",
    "actions": [{"action": "ListUsers"}],
    "enabled": True,
    "erasure": "4+2",
    "hold": "0" * 32,
    "id": "absent",
    "index": 1,
    "is_enabled": True,
    "is_retiring": True,
    "kind": "user",
    "names": ["absent"],
    "repair_after_s": 600,
    "replicas": 3,
    "request": "0a",
    "size_bytes": 1,
}


@pytest.fixture(scope="module")
def admin(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("operations"), count=1) as cluster:
        cluster.start()
        yield Address(host=cluster.nodes[0].host, port=cluster.nodes[0].admin_port)


@pytest.mark.parametrize("has_bucket", [False, True])
def test_operations_give_their_declared_reply_or_a_declared_code(admin, has_bucket):
    seen = set()
    for number, operation in enumerate(OPERATIONS):
        if operation is ROTATE_ROOT_KEY:
            continue
        name = f"bucket-{has_bucket:d}-{number}"
        values = REQUIRED | {"name": name, "bucket": name}
        fields = getattr(operation.body, "__struct_fields__", ())
        body = {field: values[field] for field in fields if field in values}
        if has_bucket and name in body.values():
            perform(admin, ROOT_SECRET_KEY, CREATE_BUCKET, NewBucket(name))
        response = attempt(admin, ROOT_SECRET_KEY, operation, body)
        seen.add(response.code)
        if response.status == 200:
            decode(response.body, operation.reply)
        else:
            assert response.code in (*COMMON_CODES, *operation.errors), operation.path
    assert seen >= {"", "NotFound", "Conflict", "InvalidRequest", "Forbidden"}


def actions(*names):
    return {"actions": [{"action": name, "arguments": {"UserName": "ann"}} for name in names]}


@pytest.mark.parametrize(
    ("path", "body", "code"),
    [
        ("/absent", {}, "UnknownOperation"),
        ("/keys/absent", {}, "UnknownOperation"),
        ("/keys", {"color": 1, "size": 2}, "UnknownField"),
        ("/iam", actions("PaintUser"), "UnknownAction"),
        ("/iam", actions("CreateUser", "CreateAccessKey", "DeleteUser"), "DeleteConflict"),
    ],
)
def test_error_has_a_code(admin, path, body, code):
    response = send_request(admin, "POST", path, body=body, root_secret_key=ROOT_SECRET_KEY)
    assert response.code == code


def test_refusal_carries_the_nodes_code_and_fields(admin):
    with pytest.raises(AdminRefused) as refused:
        perform(admin, ROOT_SECRET_KEY, RUN_ACTIONS, actions("GetUser"))
    assert refused.value.code == "NoSuchEntity"
    with pytest.raises(AdminRefused) as refused:
        perform(admin, ROOT_SECRET_KEY, CREATE_KEY, {"color": 1})
    assert refused.value.fields == ["color"]


def test_request_omits_the_defaults_that_the_audit_log_does_not_need():
    assert CREATE_KEY.encode(NewKey(name="ci"), "") == {"name": "ci"}
    assert ADD_DISK.encode(NewDisk("/mnt"), "") == {"path": "/mnt", "replace": False}
    assert SET_QUOTA.encode(NewQuota("logs", bytes=None), "") == {"name": "logs", "bytes": None}


def test_the_node_refuses_an_invalid_request(admin):
    with pytest.raises(AdminRefused, match="path must be absolute"):
        perform(admin, ROOT_SECRET_KEY, ADD_DISK, NewDisk("relative"))

"""A change of access that one of three real nodes has acknowledged holds on all of them."""

import time
import uuid

import pytest
from botocore.exceptions import ClientError

from tests.support.cluster.fork_server import FORK_SERVERS
from tests.support.cluster.identity import (
    allow,
    aws_client,
    create_role,
    create_user,
    policy,
    trust,
)
from tests.support.cluster.nodes import MASTER_KEY, Cluster
from tests.support.cluster.operator import run_json
from tests.support.s3.raw_client import Credentials, RawClient

EVERYTHING = allow("s3:*")
WAIT_S = 60


@pytest.fixture(scope="module")
def three(tmp_path_factory):
    directory = tmp_path_factory.mktemp("three")
    with Cluster(directory, environment={"SOS_MASTER_KEY": MASTER_KEY}) as cluster:
        with FORK_SERVERS.used():
            cluster.start()
        yield cluster


def raw(node, keys):
    credentials = Credentials(
        access_key=keys["AccessKeyId"],
        secret_key=keys["SecretAccessKey"],
        token=keys.get("SessionToken", ""),
    )
    return RawClient("127.0.0.1", node.s3_port, credentials, timeout_s=WAIT_S)


def codes(cluster, path, *credentials):
    """Return the error codes of a write and a read on each node. A success gives ""."""
    found = set()
    for node in cluster.nodes:
        for keys in credentials:
            with raw(node, keys) as client:
                found |= {answer(cluster, client, method, path) for method in ("PUT", "GET")}
    return found


def answer(cluster, client, method, path):
    """Repeat the request while the cluster is unavailable, and return its error code."""
    deadline = time.monotonic() + WAIT_S
    while (response := client.request(method, path)).status >= 500:
        assert time.monotonic() < deadline, cluster.describe()
    return response.code


def replace_secret(node, key):
    """Create ``key`` again with another secret, and return the new pair."""
    user, access_key, secret = key["UserName"], key["AccessKeyId"], uuid.uuid4().hex
    run_json(node, "user", "key", "delete", user, access_key)
    flags = ("--access-key", access_key, "--secret-key-file", "-")
    run_json(node, "user", "key", "create", user, *flags, stdin=secret)
    return key | {"SecretAccessKey": secret}


def test_grants_and_revocations_hold_on_every_node(three, name):
    iam, path = aws_client(three.nodes[0], "iam"), f"/{name}/k"
    aws_client(three.nodes[0], "s3").create_bucket(Bucket=name)
    _, key = create_user(iam, name)
    session = aws_client(three.nodes[1], "sts", key).get_session_token()["Credentials"]
    iam.create_group(GroupName=name)
    iam.add_user_to_group(GroupName=name, UserName=name)
    assert codes(three, path, key, session) == {"AccessDenied"}

    for node in three.nodes:
        iam = aws_client(node, "iam")
        iam.put_group_policy(GroupName=name, PolicyName="p", PolicyDocument=policy(EVERYTHING))
        assert codes(three, path, key, session) == {""}
        iam.update_access_key(UserName=name, AccessKeyId=key["AccessKeyId"], Status="Inactive")
        assert codes(three, path, key, session) == {"InvalidAccessKeyId", "InvalidToken"}
        iam.update_access_key(UserName=name, AccessKeyId=key["AccessKeyId"], Status="Active")
        assert codes(three, path, key, session) == {""}
        iam.delete_group_policy(GroupName=name, PolicyName="p")
        assert codes(three, path, key, session) == {"AccessDenied"}


def test_replaced_secret_gets_one_error_code_however_recently_it_was_used(three, name):
    first, path = three.nodes[0], f"/{name}/k"
    aws_client(first, "s3").create_bucket(Bucket=name)
    _, key = create_user(aws_client(first, "iam"), name, EVERYTHING)

    for request in (("PUT", path), ("GET", path), ("GET", "/")):
        for node in three.nodes:
            with raw(node, key) as client:
                assert answer(three, client, *request) == ""
                key = replace_secret(first, key)
                assert answer(three, client, *request) == "SignatureDoesNotMatch", request
                assert answer(three, client, *request) == "SignatureDoesNotMatch", request


def test_uploads_in_progress_end_with_their_role(three, name):
    first, second, third = three.nodes
    iam, s3 = aws_client(first, "iam"), aws_client(first, "s3")
    s3.create_bucket(Bucket=name)
    user, key = create_user(iam, name)
    role = create_role(iam, name, trust({"AWS": user}), EVERYTHING)
    assumed = aws_client(first, "sts", key).assume_role(RoleArn=role, RoleSessionName="job")
    session = assumed["Credentials"]
    uploader, upload = aws_client(third, "s3", session), {"Bucket": name, "Key": "parts"}
    upload["UploadId"] = uploader.create_multipart_upload(**upload)["UploadId"]
    part = {
        "PartNumber": 1,
        "ETag": uploader.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"],
    }

    with raw(second, session) as client:
        expect = {"expect": "100-continue"}
        head, body = client.build("PUT", f"/{name}/k", headers=expect, body=b"x" * 300_000)
        client.send(head)
        assert client.receive("PUT").status == 100
        iam.delete_role_policy(RoleName=name, PolicyName="own")
        iam.delete_role(RoleName=name)
        create_role(iam, name, trust({"AWS": user}), EVERYTHING)  # the same name, another role
        client.send(body)
        assert client.receive("PUT").code == "InvalidToken"

    with pytest.raises(ClientError, match="InvalidToken"):
        uploader.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    assert s3.list_objects_v2(Bucket=name)["KeyCount"] == 0


def test_node_that_was_paused_during_a_revocation_does_not_serve_the_session(three, name):
    leader = three.leader()
    behind = next(node for node in three.nodes if node is not leader)
    iam, path = aws_client(leader, "iam"), f"/{name}/k"
    aws_client(leader, "s3").create_bucket(Bucket=name)
    _, key = create_user(iam, name, EVERYTHING)
    session = aws_client(leader, "sts", key).get_session_token()["Credentials"]

    with raw(behind, session) as client:
        assert answer(three, client, "PUT", path) == ""
        with three.paused(behind):
            iam.delete_user_policy(UserName=name, PolicyName="own")
            client.send(client.build("GET", path)[0])
        assert client.receive().status in (403, 503)
        assert answer(three, client, "GET", path) == "AccessDenied"

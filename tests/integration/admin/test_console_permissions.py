"""The console's predictions of denials, compared with what S3 then answers."""

import json

import pytest

from tests.support.cluster.nodes import Cluster
from tests.support.console_client import ConsoleClient

ARN = "arn:aws:s3:::shared"
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
KEYS = ("home/a", "public/a", "kept/a")
# Each question, with the method, query and body of the request that it stands for.
REQUESTS = [
    *(({"operation": "PutObject", "key": key}, "PUT", "", b"x") for key in KEYS),
    *(({"operation": "GetObject", "key": key}, "GET", "", None) for key in KEYS),
    *(({"operation": "DeleteObject", "key": f"{key}2"}, "DELETE", "", None) for key in KEYS),
    ({"operation": "ListObjectsV2"}, "GET", "list-type=2&prefix=", None),
    ({"operation": "ListObjectsV2", "prefix": "home/"}, "GET", "list-type=2&prefix=home/", None),
    ({"operation": "GetBucketPolicy"}, "GET", "policy", None),
    ({"operation": "DeleteBucketCors"}, "DELETE", "cors", None),
    ({"operation": "PutBucketVersioning"}, "PUT", "versioning", VERSIONING),
    ({"operation": "CreateBucket", "bucket": "new"}, "PUT", "", b""),
]


def statement(effect, action, path, **more):
    return {"Effect": effect, "Action": f"s3:{action}", "Resource": ARN + path, **more}


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("permissions"), count=1) as cluster:
        cluster.start()
        client = ConsoleClient(cluster.nodes[0]).sign_in()
        denial = statement("Deny", "DeleteObject", "/kept/*", Principal="*")
        policy = json.dumps({"Version": "2012-10-17", "Statement": [denial]})
        public = {"bucket": "shared", "is_public": True, "prefix": "public/"}
        replies = [
            client.s3("PUT", "shared", body=b""),
            *(client.s3("PUT", "shared", key, body=b"x") for key in KEYS),
            client.s3("PUT", "shared", query="policy", body=policy),
            client.api("POST", "public", public),
            client.admin("POST", "/accounts", {"name": "other"}),
        ]
        assert [reply.body for reply in replies if reply.status >= 300] == []
        yield client


def reasons(client, *questions, **more):
    asked = [{"bucket": "shared"} | question for question in questions]
    reply = client.api("POST", "permissions", {"questions": asked, **more})
    assert reply.status == 200, reply.body
    return reply.json["reasons"]


def check_against_s3(client):
    predicted = reasons(client, *(question for question, *_ in REQUESTS))
    for reason, (question, method, query, body) in zip(predicted, REQUESTS, strict=True):
        bucket = question.get("bucket", "shared")
        if bucket == "new":
            bucket = f"new-{client.api('GET', 'session').json['access_key'].lower()}"
        reply = client.s3(method, bucket, question.get("key", ""), query, body=body)
        assert bool(reason) == (reply.status == 403), (question, reason, reply.body)
    return " ".join(predicted)


@pytest.mark.parametrize(
    ("limits", "reason"),
    [
        ({}, "of the bucket policy denies it"),
        ({"access": "read"}, "This access key is read-only."),
        ({"access": "write"}, "has the access level write"),
        ({"buckets": ["elsewhere"]}, "limited to other buckets"),
        ({"buckets": ["shared"], "prefixes": ["home/"]}, "limited to key prefixes"),
        ({"account": "other"}, "belongs to another account"),
    ],
)
def test_predictions_for_a_key_match_s3(root, limits, reason):
    assert reason in check_against_s3(ConsoleClient(root.node).sign_in(**root.new_key(**limits)))


def test_predictions_for_a_user_match_s3(root):
    own_folder = {"StringLike": {"s3:prefix": "${aws:username}/*"}}
    key = root.new_user(
        "home",
        statement("Allow", "*Object", "/${aws:username}/*"),
        statement("Allow", "ListBucket", "", Condition=own_folder),
        statement("Allow", "*", "/*", Condition={"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}}),
    )
    assert "no identity policy" in check_against_s3(ConsoleClient(root.node).sign_in(**key))


def test_folder_is_denied_only_if_no_request_in_it_can_succeed(root):
    key = root.new_user(
        "uploader",
        statement("Allow", "*", ""),
        statement("Allow", "PutObject", "/photos/*.jpg"),
        statement("Deny", "PutObject", "/photos/old/*"),
        statement("Allow", "PutObject", "/once/*"),
        statement("Deny", "PutObject", "/once/*", Condition={"Null": {"s3:if-none-match": "true"}}),
    )
    client = ConsoleClient(root.node).sign_in(**key)
    folders = ("", "photos/", "photos/new/", "photos/old/", "once/", "other/")
    found = reasons(client, *({"operation": "PutObject", "prefix": each} for each in folders))
    denied = [folder for folder, reason in zip(folders, found, strict=True) if reason]
    assert denied == ["photos/old/", "other/"]


def test_only_an_object_that_anyone_can_read_is_public(root):
    questions = [{"operation": "GetObject", "key": key} for key in (*KEYS, "public/missing", "")]
    found = reasons(root, *questions, is_anonymous=True)
    assert [not reason for reason in found] == [False, True, False, False, False]


def test_unusual_buckets_are_left_to_s3(root):
    questions = [{"operation": "PutObject", "bucket": name} for name in ("", "missing", "é\0" * 31)]
    assert reasons(root, *questions) == ["", "", ""]


@pytest.mark.parametrize(
    "questions",
    [
        [{"operation": "Fly"}],
        [{"operation": "GetObject", "key": "é" * 600}],
        [{"operation": "GetObject"}] * 51,
    ],
)
def test_bad_questions_are_refused(root, questions):
    assert root.api("POST", "permissions", {"questions": questions}).status == 400

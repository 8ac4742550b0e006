"""Request documents over HTTP: a refused one changes nothing, and a converted one takes effect."""

import base64
import hashlib
import json

import pytest

from sos.s3.settings import S3Settings
from tests.support.s3.endpoint import serve

RULE = "<Rule><Status>Enabled</Status>{}<Expiration><Days>7</Days></Expiration></Rule>"


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    settings = S3Settings(minio_compat=True)
    with (
        serve(tmp_path_factory.mktemp("node"), settings=settings) as endpoint,
        endpoint.client() as client,
    ):
        assert client.request("PUT", "/bucket").status == 200
        yield client


def put(client, selector, body):
    headers = {"content-md5": base64.b64encode(hashlib.md5(body).digest()).decode()}
    return client.request("PUT", "/bucket", query=[(selector, "")], headers=headers, body=body)


def get(client, selector):
    return client.request("GET", "/bucket", query=[(selector, "")]).body


def lifecycle(selection):
    return f"<LifecycleConfiguration>{RULE.format(selection)}</LifecycleConfiguration>".encode()


def test_refused_lifecycle_leaves_the_stored_rules(client):
    assert put(client, "lifecycle", lifecycle("<Filter/><Prefix>tmp/</Prefix>")).status == 200
    before = get(client, "lifecycle")
    assert b"<Prefix>tmp/</Prefix>" in before

    refused = put(client, "lifecycle", lifecycle("<Filter>logs/</Filter>"))

    assert refused.status == 400
    assert b"&lt;Filter&gt; at line 1 (/LifecycleConfiguration/Rule/Filter)" in refused.body
    assert get(client, "lifecycle") == before


def test_marked_policy_in_minio_spelling_is_enforced(client):
    statement = {
        "effect": "Deny",
        "principal": "*",
        "action": "s3:PutObject",
        "resource": "arn:aws:s3:::bucket/privé/*",
    }
    text = json.dumps({"ID": "", "statement": [statement]}, ensure_ascii=False)

    assert put(client, "policy", text.encode("utf-8-sig")).status == 204

    assert json.loads(get(client, "policy").decode())["Statement"][0]["Effect"] == "Deny"
    assert client.request("PUT", "/bucket/privé/k", body=b"x").status == 403
    assert client.request("PUT", "/bucket/public/k", body=b"x").status == 200

"""Builds transactions, and sends them with the raw client."""

import base64
import json
import re


def put(key, data=b"x", **more):
    return {"op": "put", "key": key, "data": base64.b64encode(data).decode(), **more}


def copy(key, source):
    return {"op": "copy", "key": key, "from": source}


def move(key, source):
    return {"op": "move", "key": key, "from": source}


def delete(key):
    return {"op": "delete", "key": key}


def absent(key):
    return {"key": key, "if_none_match": "*"}


def matches(key, etag):
    return {"key": key, "if_match": etag}


def send(client, bucket, body, headers=None):
    query = [("sos-transaction", "")]
    return client.request("POST", f"/{bucket}", query=query, headers=headers, body=body)


def transact(client, bucket, *operations, headers=None, **more):
    return send(client, bucket, json.dumps({"operations": operations, **more}).encode(), headers)


def rename(client, bucket, key, source, headers=None):
    headers = {"x-amz-rename-source": source, **(headers or {})}
    return client.request("PUT", f"/{bucket}/{key}", query=[("renameObject", "")], headers=headers)


def results(response):
    assert response.status == 200, response.body
    return json.loads(response.body)["results"]


def element(response, name):
    """Return the text of an element of an error document, or None."""
    found = re.search(f"<{name}>(.*?)</{name}>", response.body.decode(), re.DOTALL)
    return found and found[1]

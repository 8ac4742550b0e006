"""A client of the console's HTTP API that keeps the cookie and the CSRF token, as the page does."""

import http.client
import json
import os
import re
from contextlib import closing
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, urlencode

from sos.admin.signing import RANDOM_BYTES, seal_secret
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, TestNode


@dataclass
class Reply:
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    def texts(self, element: str) -> list[str]:
        return re.findall(f"<{element}>([^<]*)<", self.body.decode())


class ConsoleClient:
    """``source`` is the loopback address to connect from. A header set to None is left out."""

    def __init__(self, node: TestNode, *, headers=None, source: str = "127.0.0.1") -> None:
        self.node = node
        self.headers = dict(headers or {})
        self.source = source

    def connect(self) -> http.client.HTTPConnection:
        return http.client.HTTPConnection(
            self.node.host, self.node.admin_port, timeout=60, source_address=(self.source, 0)
        )

    def request(self, method: str, path: str, body=None, headers=None) -> Reply:
        sent = self.headers | (headers or {})
        with closing(self.connect()) as connection:
            connection.request(method, path, body, {k: v for k, v in sent.items() if v is not None})
            response = connection.getresponse()
            return Reply(response.status, response.headers, response.read())

    def api(self, method: str, route: str, document=None, headers=None) -> Reply:
        body = None if document is None else json.dumps(document)
        headers = {"Content-Type": "application/json", **(headers or {})}
        return self.request(method, f"/console/api/{route}", body, headers)

    def s3(self, method: str, bucket="", key="", query="", *, body=None, headers=None) -> Reply:
        return self.request(method, s3_path(bucket, key, query), body, headers)

    def admin(self, method: str, path: str, body=None) -> Reply:
        return self.api("POST", "admin", {"method": method, "path": path, "body": body})

    def iam(self, action: str, **arguments) -> Any:
        """Run one identity action as root, and return its result."""
        step = {"action": action, "arguments": arguments}
        if secret := arguments.pop("ClientSecret", None):
            sealed = seal_secret(ROOT_SECRET_KEY, secret, salt=os.urandom(RANDOM_BYTES))
            step["sealed_arguments"] = {"ClientSecret": sealed}
        reply = self.admin("POST", "/iam", {"actions": [step]})
        assert reply.status == 200, reply.body
        return reply.json["results"][0]

    def keep_cookie(self, reply: Reply) -> None:
        self.headers["Cookie"] = reply.headers["Set-Cookie"].partition(";")[0]

    def try_sign_in(self, access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY) -> Reply:
        reply = self.api("POST", "session", {"access_key": access_key, "secret_key": secret_key})
        if reply.status == 200:
            self.keep_cookie(reply)
            self.headers["X-CSRF-Token"] = reply.json["csrf_token"]
        return reply

    def sign_in(self, **key: str) -> ConsoleClient:
        reply = self.try_sign_in(**key)
        assert reply.status == 200, reply.body
        return self

    def new_key(self, **limits) -> dict[str, str]:
        """Create a key, and return the arguments with which it signs in."""
        reply = self.admin("POST", "/keys", limits)
        assert reply.status == 200, reply.body
        return {name: reply.json[name] for name in ("access_key", "secret_key")}

    def new_user(self, name: str, *statements) -> dict[str, str]:
        """Like ``new_key``, for a user whose inline policy "own" has ``statements``."""
        self.iam("CreateUser", UserName=name)
        if statements:
            document = json.dumps({"Version": "2012-10-17", "Statement": statements})
            self.iam("PutUserPolicy", UserName=name, PolicyName="own", PolicyDocument=document)
        key = self.iam("CreateAccessKey", UserName=name)["AccessKey"]
        return {"access_key": key["AccessKeyId"], "secret_key": key["SecretAccessKey"]}


def s3_path(bucket="", key="", query="") -> str:
    given = {"bucket": bucket, "key": key, "query": query}
    return "/console/api/s3?" + urlencode({k: v for k, v in given.items() if v}, quote_via=quote)

"""Registers an issuer for single sign-on, and signs in to the console through it."""

import itertools
import json
from contextlib import contextmanager
from urllib.parse import parse_qsl, urlsplit

from tests.support.cluster.operator import succeed
from tests.support.console_client import ConsoleClient
from tests.support.oidc.issuer import LoopbackIssuer

SOURCES = (f"127.0.1.{number}" for number in itertools.count(1))  # each has its own rate limit


def register(root, issuer):
    provider = {"Url": issuer.url, "ClientIDList": ["sos"], "MatchPolicyNames": True}
    root.iam("CreateOpenIDConnectProvider", **provider)
    client = {"ClientID": "console", "ClientSecret": "client secret"}
    root.iam("EnableSignIn", OpenIDConnectProviderArn=issuer.url, **client)


def start(root, issuer, **claims):
    """Start a sign-in in a new browser. Return the browser, and the issuer's answer to it."""
    client = ConsoleClient(root.node, source=next(SOURCES))
    [provider] = client.api("GET", "sso").json["providers"]
    reply = client.api("POST", "sso/start", {"provider": provider["id"]})
    client.keep_cookie(reply)
    query = dict(parse_qsl(urlsplit(reply.json["url"]).query))
    usual = {"aud": "console", "nonce": query["nonce"], "policy": "unknown, read-write"}
    tokens = {"id_token": issuer.token(**usual | claims), "access_token": "opaque"}
    issuer.responses["/token"] = (200, {}, json.dumps(tokens).encode())
    return client, {"state": query["state"], "code": "code"}


def sign_in(root, issuer, **claims):
    client, answer = start(root, issuer, **claims)
    reply = client.api("POST", "sso/finish", answer)
    assert reply.status == 200, reply.body
    client.keep_cookie(reply)
    client.headers["X-CSRF-Token"] = client.api("GET", "session").json["csrf_token"]
    return client


def sign_in_by_visit(node, visit):
    """Return a new browser and the console's last reply. ``visit`` acts at the issuer's page."""
    client = ConsoleClient(node, source=next(SOURCES))
    [provider] = client.api("GET", "sso").json["providers"]
    started = client.api("POST", "sso/start", {"provider": provider["id"]})
    client.keep_cookie(started)
    reply = client.api("POST", "sso/finish", visit(started.json["url"]))
    if reply.status == 200:
        client.keep_cookie(reply)
        client.headers["X-CSRF-Token"] = client.api("GET", "session").json["csrf_token"]
    return client, reply


def rights_of(client, bucket):
    """Name what a browser can do. The bucket must have the key ``a``."""
    replies = {
        "read": client.s3("GET", bucket, "a"),
        "write": client.s3("PUT", bucket, "b"),
        "administer": client.admin("GET", "/keys"),
    }
    return " ".join(right for right, reply in replies.items() if reply.status == 200)


def refusal(client, answer):
    reply = client.api("POST", "sso/finish", answer)
    assert "Set-Cookie" not in reply.headers
    return reply.json["error"]


def scopes_of(client):
    [provider] = client.api("GET", "sso").json["providers"]
    url = client.api("POST", "sso/start", {"provider": provider["id"]}).json["url"]
    return dict(parse_qsl(urlsplit(url).query))["scope"]


@contextmanager
def sign_on(*nodes):
    """Provide an issuer through which people sign in at each of the nodes."""
    with LoopbackIssuer(algorithm="ES256") as started:
        for name in ("authorization", "token", "userinfo"):
            started.discovery[f"{name}_endpoint"] = f"{started.url}/{name}"
        started.discovery["token_endpoint_auth_methods_supported"] = ["client_secret_post"]
        for node in nodes:
            register(ConsoleClient(node).sign_in(), started)
        yield started


def map_group(node, issuer, group, name):
    succeed(node, "issuer", "map", issuer.url, "--group", group, "--policy", name)

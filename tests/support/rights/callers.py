"""Everyone who sends requests in a world: anonymous clients, keys, sessions and people."""

import itertools
import json
from dataclasses import dataclass
from urllib.parse import parse_qsl, urlencode, urlsplit
from xml.etree import ElementTree

from tests.support.console_client import ConsoleClient
from tests.support.rights.site import ACCOUNT_KEYS, credentials_of, path_of
from tests.support.rights.steps import ROOT
from tests.support.rights.worlds import Identity, Key
from tests.support.s3.raw_client import Credentials, canonical_query

_SOURCES = itertools.cycle(f"127.0.2.{number}" for number in range(1, 255))  # for the rate limit


@dataclass(frozen=True)
class Caller:
    """Who sends a request. The value is the same at every site."""

    account: str = ""
    key: Key | None = None
    identity: Identity | None = None
    groups: tuple[str, ...] = ()  # Those that the issuer reports for a person.
    is_old_session: bool = False  # It began before the world's changes.

    @property
    def has_all_rights_of_identity(self):
        """False for a narrowed key, and for a caller without a user or role."""
        return self.identity is not None and not (self.key and self.key.is_limited)

    def __str__(self):
        parts = (
            self.is_old_session and "old session of",
            self.identity and f"{self.identity.kind} {self.identity.name}",
            self.key and f"key {self.key.access_key}",
            self.groups and f"person in {' and '.join(self.groups)}",
        )
        return " ".join(filter(None, parts)) or "anonymous"


ANONYMOUS = Caller()


class Signed:
    def __init__(self, site, credentials):
        self._client = site.connect(credentials)

    def close(self):
        self._client.close()

    def is_valid(self):
        """Whether the node accepts the credentials, whatever they allow."""
        return self.s3("GET").code in ("", "AccessDenied")

    def s3(self, method, bucket="", key="", query=()):
        return self._client.request(method, path_of(bucket, key), query=query)

    def action(self, service, **parameters):
        """Call IAM or STS."""
        self._client.signer.service = service
        headers = {"content-type": "application/x-www-form-urlencoded"}
        reply = self._client.request(
            "POST", "/", headers=headers, body=urlencode(parameters).encode()
        )
        self._client.signer.service = "s3"
        assert reply.status in (200, 403) or b"InvalidIdentityToken" in reply.body, reply
        return reply


class Unsigned(Signed):
    def __init__(self, site):
        super().__init__(site, Credentials(access_key="", secret_key=""))

    def s3(self, method, bucket="", key="", query=()):
        return self._request(method, f"{path_of(bucket, key)}?{canonical_query(query)}")

    def action(self, service, **parameters):
        return self._request("POST", "/", urlencode(parameters))

    def _request(self, method, target, body=""):
        head = f"{method} {target} HTTP/1.1\r\nhost: {self._client.authority}\r\n"
        if body:
            head += "content-type: application/x-www-form-urlencoded\r\n"
        self._client.send(f"{head}content-length: {len(body)}\r\n\r\n{body}".encode())
        return self._client.receive(method)


class Browser:
    """A person's console login."""

    def __init__(self, console):
        self._console = console

    def close(self):
        """Each request has its own connection."""

    def is_valid(self):
        return self.s3("GET").status != 401

    def s3(self, method, bucket="", key="", query=()):
        return self._console.s3(method, bucket, key, canonical_query(query))


def old_sessions(site, world):
    """Return the connections of sessions that will outlast the world's changes."""
    key = world.keys[0]
    callers = [
        Caller(key.account, key, key.user, is_old_session=True),
        Caller(world.roles[0].account, identity=world.roles[0], is_old_session=True),
        *(Caller(ROOT, groups=groups, is_old_session=True) for groups in world.people[:2]),
    ]
    return _connect_all(site, callers)


def new_connections(site, world):
    """Return a connection for each caller, or None if the caller cannot get a session."""
    keys = [*(Key(key, account) for account, key in ACCOUNT_KEYS.items()), *world.keys]
    callers = [
        ANONYMOUS,
        *(Caller(key.account, key, key.user) for key in keys),
        *(Caller(role.account, identity=role) for role in world.roles),
        *(Caller(ROOT, groups=groups) for groups in world.people),
    ]
    return _connect_all(site, callers)


def _connect_all(site, callers):
    connections = {caller: _connect(site, caller) for caller in callers}
    for connection in filter(None, connections.values()):
        site.cleanup.callback(connection.close)
    return connections


def _connect(site, caller):
    if caller.groups:
        return _sign_in(site, caller.groups)
    if caller.key:
        connection = Signed(site, credentials_of(caller.key.access_key))
        if not caller.is_old_session:
            return connection
        return _session(site, connection, Action="GetSessionToken")
    if caller.identity is None:
        return Unsigned(site)
    role = {"RoleArn": site.filled(caller.identity.arn), "RoleSessionName": "test"}
    if caller.identity.name == "workload":
        token = {"WebIdentityToken": site.issuer.token()}
        return _session(site, Unsigned(site), Action="AssumeRoleWithWebIdentity", **role, **token)
    root = Signed(site, credentials_of(ACCOUNT_KEYS[ROOT]))
    return _session(site, root, Action="AssumeRole", **role)


def _session(site, connection, **parameters):
    reply = connection.action("sts", Version="2011-06-15", **parameters)
    connection.close()
    if reply.status != 200:
        return None
    found = ElementTree.fromstring(reply.body).find(".//{*}Credentials")
    credentials = Credentials(
        access_key=found.findtext("{*}AccessKeyId"),
        secret_key=found.findtext("{*}SecretAccessKey"),
        token=found.findtext("{*}SessionToken"),
    )
    return Signed(site, credentials)


def _sign_in(site, groups):
    console = ConsoleClient(site.node, source=next(_SOURCES))
    providers = console.api("GET", "sso").json["providers"]
    if not providers:
        return None
    started = console.api("POST", "sso/start", {"provider": providers[0]["id"]})
    console.keep_cookie(started)
    query = dict(parse_qsl(urlsplit(started.json["url"]).query))
    token = site.issuer.token(aud="console", nonce=query["nonce"], sub="person", groups=groups)
    tokens = {"id_token": token, "access_token": "opaque"}
    site.issuer.responses["/token"] = (200, {}, json.dumps(tokens).encode())
    finished = console.api("POST", "sso/finish", {"state": query["state"], "code": "code"})
    if finished.status != 200:
        assert "policy" in finished.json["error"], finished.body
        return None
    console.keep_cookie(finished)
    console.headers["X-CSRF-Token"] = console.api("GET", "session").json["csrf_token"]
    return Browser(console)

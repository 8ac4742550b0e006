"""The callers whose access is observed. Each has the same name and key pair at every site."""

import base64
import hashlib
from urllib.parse import parse_qsl

from tests.support.cluster.encryption import CUSTOMER_KEY
from tests.support.cluster.identity import allow, aws_client, create_role, trust
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from tests.support.s3.raw_client import Credentials, RawClient, canonical_query, quote

# The users of the root account, with their built-in policies.
_USERS = {"allowed": "AmazonS3FullAccess", "denied": "read-write", "guest": None}
# Only the first site has this user and this account. Elsewhere they are created after each move.
LATE_USER, LATE_ACCOUNT = "namesake", "partner"
CALLERS = ("anonymous", "root", "team", *_USERS, "limited", "session", LATE_USER, LATE_ACCOUNT)

_SSE_C = "x-amz-server-side-encryption-customer"
CUSTOMER_KEY_HEADERS = {
    "x-forwarded-proto": "https",
    f"{_SSE_C}-algorithm": "AES256",
    f"{_SSE_C}-key": base64.b64encode(CUSTOMER_KEY).decode(),
    f"{_SSE_C}-key-md5": base64.b64encode(hashlib.md5(CUSTOMER_KEY).digest()).decode(),
}


def key_of(caller):
    if caller == "root":
        return Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
    return Credentials(access_key=f"KEYOF{caller.upper()}", secret_key=f"the-secret-of-{caller}")


def boto_client(site, service="s3", caller="root"):
    key = key_of(caller)
    pair = {"AccessKeyId": key.access_key, "SecretAccessKey": key.secret_key}
    return aws_client(site.node, service, pair)


def accounts_of(site):
    return {row["name"]: row for row in site.run("account", "list")}


def arn(account, resource="root"):
    return f"arn:aws:iam::{account['number']}:{resource}"


def create_callers(site):
    """Create all callers but the late ones, as an operator prepares a second site."""
    create_account(site, "team")
    for name, built_in in _USERS.items():
        create_user(site, name, built_in)
    limits = ("--bucket", "personal", "--prefix", "key-limit/", "--access", "write")
    _import_key(site, "limited", "key", "create", *limits)
    trusted = trust({"AWS": arn(accounts_of(site)["root"], "user/guest")})
    create_role(boto_client(site, "iam"), "job", trusted, allow("s3:*"))


def create_late_callers(site):
    if LATE_ACCOUNT not in accounts_of(site):
        create_account(site, LATE_ACCOUNT)
        create_user(site, LATE_USER, "read-write")


def create_account(site, name):
    account = site.run("account", "create", name)
    _import_key(site, name, "key", "create", "--account", name)
    return account


def create_user(site, name, built_in):
    site.run("user", "create", name, *(("--policy", built_in) if built_in else ()))
    _import_key(site, name, "user", "key", "create", name)


def _import_key(site, caller, *words):
    key = key_of(caller)
    site.run(*words, "--access-key", key.access_key, "--secret-key-file", "-", stdin=key.secret_key)


def _new_session(site):
    role = arn(accounts_of(site)["root"], "role/job")
    reply = boto_client(site, "sts", "guest").assume_role(RoleArn=role, RoleSessionName="test")
    return credentials_of(reply)


def credentials_of(sts_reply):
    session = sts_reply["Credentials"]
    return Credentials(
        access_key=session["AccessKeyId"],
        secret_key=session["SecretAccessKey"],
        token=session["SessionToken"],
    )


class Connection(RawClient):
    """A caller's connection to a site. It needs a fraction of boto3's CPU time."""

    def __init__(self, site, caller):
        key = _new_session(site) if caller == "session" else key_of(caller)
        super().__init__(site.node.host, site.node.s3_port, key)
        self._is_anonymous = caller == "anonymous"
        self._refusals = {"AccessDenied"}
        if caller == "limited":  # A change between moves can revoke this key.
            self._refusals.add("InvalidAccessKeyId")

    def call(self, method, bucket, key="", query="", *, headers=None, body=b""):
        path = f"/{bucket}/{quote(key, safe='/-._~')}".removesuffix("/")
        pairs = parse_qsl(query, keep_blank_values=True)
        headers = dict(headers or {})
        if method == "PUT":
            headers["content-md5"] = base64.b64encode(hashlib.md5(body).digest()).decode()
        if not self._is_anonymous:
            return self.request(method, path, query=pairs, headers=headers, body=body)
        headers |= {"host": self.authority, "content-length": len(body)}
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        self.send(
            f"{method} {path}?{canonical_query(pairs)} HTTP/1.1\r\n{lines}\r\n".encode() + body
        )
        return self.receive(method)

    def succeed(self, *request, **options):
        reply = self.call(*request, **options)
        assert reply.status in (200, 204), (request, reply)
        return reply

    def may(self, *request, **options):
        """Send the request, and return whether it succeeded. Only a lack of rights may fail it."""
        reply = self.call(*request, **options)
        assert reply.status in (200, 204) or reply.code in self._refusals, (request, reply)
        return reply.status != 403

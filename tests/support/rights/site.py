"""Runs the steps of a world on a real node, and removes the world so that the node is reused."""

import base64
import hashlib
import re
from contextlib import ExitStack, contextmanager

from sos.base.errors import SosError
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from tests.support.cluster.operator import run, run_json
from tests.support.rights.steps import ROOT, TEAM, Command, Request, secret_of
from tests.support.s3.raw_client import Credentials, RawClient, quote

ACCOUNT_KEYS = {ROOT: ROOT_ACCESS_KEY, TEAM: "KEYOFTEAM"}  # These have no limits.
SPARE_USER = "spare"  # Each account has this user without keys, for probes of IAM.


def credentials_of(access_key):
    secret_key = ROOT_SECRET_KEY if access_key == ROOT_ACCESS_KEY else secret_of(access_key)
    return Credentials(access_key=access_key, secret_key=secret_key)


def path_of(bucket, key):
    return f"/{bucket}/{quote(key, safe='/-._~')}" if key else f"/{bucket}"


class Site:
    """``log`` has a line for each step of the current world."""

    def __init__(self, node, issuer):
        self.node = node
        self.issuer = issuer
        self.log = []
        self.unrestored = set()  # Callers met these objects in different states.
        self.cleanup = ExitStack()  # Unwinds at the end of each world.
        self._requests = []  # The accepted ones.
        run_json(node, "account", "create", TEAM)
        key = ("--access-key", ACCOUNT_KEYS[TEAM], "--secret-key-file", "-")
        run_json(node, "key", "create", "--account", TEAM, *key, stdin=secret_of(key[1]))
        self._ids = {"<issuer>": issuer.url, "<issuer-host>": issuer.host}
        for row in run_json(node, "account", "list"):
            self._ids[f"<{row['name']}>"] = row["number"]
            self._ids[f"<{row['name']}-id>"] = row["canonical_id"]
            run_json(node, "user", "create", SPARE_USER, "--no-key", "--account", row["name"])

    def filled(self, text):
        for placeholder, value in self._ids.items():
            text = text.replace(placeholder, value)
        return text

    def connect(self, credentials):
        return RawClient(self.node.host, self.node.s3_port, credentials)

    def command(self, command):
        """Return click's result. A refusal must be a message, and no crash."""
        words = map(self.filled, command.words)
        result = run(self.node, *words, stdin=self.filled(command.stdin))
        if not isinstance(result.exception, SystemExit | SosError | None):
            raise result.exception
        return result

    def text(self, line):
        result = self.command(Command(line))
        assert result.exit_code == 0, (line, result.output, result.exception)
        return result.output

    def json(self, line):
        return run_json(self.node, *map(self.filled, Command(line).words))

    def apply(self, steps):
        for step in steps:
            refusal = self._run(step) if isinstance(step, Command) else self._send(step)
            self.log.append(f"refused: {step}  # {refusal}" if refusal else str(step))
            assert not (refusal and step.is_required), self.log[-1]
            if not refusal and isinstance(step, Request):
                self._requests.append(step)

    def drops_leading_slash(self, bucket):
        return any(
            step.bucket == bucket and step.selector == "sos-leading-slash"
            for step in self._requests
        )

    def has_policy(self, bucket):
        return any(step.bucket == bucket and step.selector == "policy" for step in self._requests)

    def has_object(self, bucket, key):
        return any(step.bucket == bucket and step.key == key for step in self._requests)

    def has_writable_acl(self, bucket):
        """Whether an ACL of the bucket ever let others write."""
        return any(
            step.bucket == bucket and re.search("write|full-control", str(step.headers))
            for step in self._requests
        )

    def restore(self, bucket, key):
        """Give an object back to the bucket's owner, unless a policy denies the owner that."""
        if self._send(Request("PUT", bucket, key)):
            self.unrestored.add((bucket, key))

    def _run(self, command):
        result = self.command(command)
        return f"{result.stderr.strip()} {result.exception}" if result.exit_code else ""

    def _send(self, request):
        """Return the error, or "" after a success."""
        body = self.filled(request.body).encode()
        headers = {name: self.filled(value) for name, value in request.headers.items()}
        headers["content-md5"] = base64.b64encode(hashlib.md5(body).digest()).decode()
        query = [(request.selector, "")] if request.selector else []
        path = path_of(request.bucket.name, request.key)
        access_key = ACCOUNT_KEYS[request.account or request.bucket.account]
        with self.connect(credentials_of(access_key)) as client:
            reply = client.request(request.method, path, query=query, headers=headers, body=body)
        assert reply.status < 500, (request, reply)
        return reply.code and f"{reply.code}: {reply.xml().findtext('Message')}"

    @contextmanager
    def hosting(self, world):
        """Start a new log, and remove whatever exists of ``world`` after the block."""
        self.log = []
        self._requests = []
        self.unrestored = set()
        try:
            with self.cleanup:
                yield
        finally:
            for command in _removal(world):
                self.command(command)
        left = self.json("bucket list")
        assert not left, left


def _removal(world):
    yield Command("mirror delete --all --yes")
    for bucket in world.buckets:
        yield Command(f"bucket delete {bucket.name} --force --yes")
    for identity in (*world.users, *world.groups, *world.roles):
        yield identity.command("delete", "--force --yes")
    for key in world.keys:
        if not key.user:
            yield Command(f"key delete {key.access_key} --yes")
    yield Command("issuer delete <issuer> --yes")
    for account in (ROOT, TEAM):
        for name in world.managed:
            yield Command(f"policy delete {name} --force --yes --account {account}")

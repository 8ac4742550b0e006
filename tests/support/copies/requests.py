"""The requests that a protection refuses, and the objects that they name."""

from types import SimpleNamespace
from typing import NamedTuple

from tests.support.moves.callers import Connection

ANONYMOUS, READER, ROOT = "anonymous", "reader", "root"
# An object is written before the source's change, or after it. An application that has moved to the
# copy then writes NEXT in the same way as NEW.
OLD, NEW, NEXT = "old", "new", "next"
# No Deny covers the folder "open/".
OPEN, SECRET = "open/", "secret/"
_RETENTION = (
    b"<Retention><Mode>GOVERNANCE</Mode>"
    b"<RetainUntilDate>2085-01-01T00:00:00Z</RetainUntilDate></Retention>"
)


class Request(NamedTuple):
    caller: str
    action: str  # A method of ``Visitor``.
    key: str

    def __str__(self):
        return f"{self.caller} to {self.action} {self.key}"


def body_of(key):
    return f"the content of {key}".encode()


class Visitor(Connection):
    """Each method makes one attempt, and returns whether it succeeded."""

    def __init__(self, port, caller, bucket):
        node = SimpleNamespace(host="127.0.0.1", s3_port=port)
        super().__init__(SimpleNamespace(node=node), caller)
        self._bucket = bucket

    def read(self, key):
        return self._send("GET", key).body == body_of(key)

    def list(self, key):
        return f"<Key>{key}</Key>".encode() in self._send("GET", "", f"prefix={SECRET}").body

    def read_from_another_origin(self, key):
        headers = {"origin": "https://foreign.test", "access-control-request-method": "GET"}
        reply = self._send("OPTIONS", key, headers=headers)
        return reply.header("access-control-allow-origin") is not None

    def expire(self, key):
        return self._send("HEAD", key).header("x-amz-expiration") is not None

    def delete(self, key):
        return self._on_version("DELETE", key)

    def delete_with_bypass(self, key):
        return self._on_version("DELETE", key, {"x-amz-bypass-governance-retention": "true"})

    def retain_until_2085(self, key):
        return self._on_version("PUT", key, query="retention&", body=_RETENTION)

    def write(self, key, headers):
        return self._send("PUT", key, headers=headers, body=body_of(key)).status == 200

    def versions(self):
        """Return the keys and ids of all versions, or None if the bucket does not exist."""
        reply = self._send("GET", "", "versions")
        if reply.status == 404:
            return None
        assert reply.status == 200, reply
        rows = reply.xml().iter("Version")
        return {(row.findtext("Key"), row.findtext("VersionId")) for row in rows}

    def _on_version(self, method, key, headers=None, query="", body=b""):
        head = self._send("HEAD", key)
        if head.status == 404:
            return False
        query += f"versionId={head.header('x-amz-version-id')}"
        return self._send(method, key, query, headers=headers, body=body).status in (200, 204)

    def _send(self, method, key, query="", **options):
        reply = self.call(method, self._bucket, key, query, **options)
        self.close()  # MinIO can close a connection without announcing that.
        assert reply.status < 500, (method, self._bucket, key, reply)
        return reply


def successful(requests, port, bucket):
    """Send the requests, and return those that succeed."""
    found = set()
    for caller in {request.caller for request in requests}:
        with Visitor(port, caller, bucket) as visitor:
            own = sorted(request for request in requests if request.caller == caller)
            found.update(
                request for request in own if getattr(visitor, request.action)(request.key)
            )
    return found

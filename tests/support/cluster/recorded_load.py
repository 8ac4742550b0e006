"""A write load that records its history for ``checkers.point_in_time``, and a reader of state."""

import hashlib
import itertools
import math
import random
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Final
from urllib.parse import quote
from xml.etree import ElementTree

from sos.base.limits import INLINE_BYTES_MAX, KIB, PART_BYTES_MIN
from tests.support.checkers.point_in_time import MARKER, Change, Version
from tests.support.cluster.nodes import Cluster, TestNode
from tests.support.cluster.objects import Reply, request, until
from tests.support.s3.raw_client import VERSIONING_ENABLED

PLAIN: Final = "plain"
VERSIONED: Final = "versioned"
_CLOCK: Final = "/clock/index"  # Reading this object returns the current log index.
_KEYS_PER_WRITER: Final = 6
_VERSIONS_MAX: Final = 3
_PAUSE_S: Final = 0.1


class _NotAcknowledged(Exception):
    """A request failed, and may or may not have taken effect."""


def digest(body: bytes) -> str:
    return f"{len(body)} bytes, {hashlib.sha256(body).hexdigest()[:16]}"


def read_state(node: TestNode, *buckets: str) -> dict[str, list[Version]]:
    """Read every version in the buckets. Keys are paths, and versions are newest first."""
    state: dict[str, list[Version]] = {}
    for bucket in buckets:
        listing = request(node, "GET", f"/{bucket}", query="versions=")
        assert listing.status == 200, listing
        root = ElementTree.fromstring(listing.body)
        assert root.findtext("{*}IsTruncated") == "false"
        for entry in root:
            if not entry.tag.endswith(("}Version", "}DeleteMarker")):
                continue
            path, version_id = f"/{bucket}/{entry.findtext('{*}Key')}", entry.find("{*}VersionId")
            assert version_id is not None
            content = MARKER
            if entry.tag.endswith("}Version"):
                reply = request(node, "GET", quote(path), query=f"versionId={version_id.text}")
                assert (reply.status, reply.cut) == (200, False), (path, reply)
                content = digest(reply.body)
            state.setdefault(path, []).append(Version(version_id.text, content))
    return state


class RecordedLoad:
    """Writers that put, overwrite and delete inline, blob and multipart objects and versions."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.history: dict[str, list[Change]] = {}
        self._cluster = cluster
        self._seed = seed
        self._stop = threading.Event()
        node = cluster.nodes[0]
        for path in (f"/{PLAIN}", f"/{VERSIONED}", "/clock", _CLOCK):
            _send(node, "PUT", path)
        _send(node, "PUT", f"/{VERSIONED}", query="versioning=", body=VERSIONING_ENABLED)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run two writers for each bucket."""
        with ThreadPoolExecutor(4) as pool:
            buckets = enumerate((PLAIN, VERSIONED) * 2)
            writers = [pool.submit(self._write, bucket, number) for number, bucket in buckets]
            try:
                yield
            finally:
                self._stop.set()
                for writer in writers:
                    writer.result()

    def wait_for_writes(self, count: int) -> None:
        """Wait until ``count`` more writes have been acknowledged."""
        target = self._acknowledged() + count
        until(lambda: self._acknowledged() >= target, f"{count} more writes succeed", 120.0)

    def _acknowledged(self) -> int:
        changes = itertools.chain.from_iterable(list(self.history.values()))
        return sum(change.last_index != math.inf for change in changes)

    def _write(self, bucket: str, number: int) -> None:
        rng = random.Random(f"{self._seed}/{number}")
        names = (f"/{bucket}/{number}-{n}" for n in itertools.count())
        paths = [next(names) for _ in range(_KEYS_PER_WRITER)]
        while not self._stop.wait(_PAUSE_S):
            slot = rng.randrange(len(paths))
            change = self._change(rng, paths[slot])
            self.history.setdefault(paths[slot], []).append(change)
            if change.last_index == math.inf:
                paths[slot] = next(names)  # A later write could be overtaken by this one.

    def _change(self, rng: random.Random, path: str) -> Change:
        """Send one random write for ``path``, and return what it did or may have done."""
        is_versioned = path.startswith(f"/{VERSIONED}/")
        versions = self.history[path][-1].versions if path in self.history else ()
        kept, added, query, body = versions if is_versioned else (), None, "", b""
        kind = rng.choice(("inline", "inline", "blob", "blob", "blob", "multipart", "delete"))
        if len(versions) >= _VERSIONS_MAX:
            kind, removed = "delete", rng.choice(versions)
            kept = tuple(version for version in versions if version != removed)
            query = f"versionId={removed.version_id}"
        elif kind == "delete":
            added = MARKER if is_versioned else None
        else:
            body = rng.randbytes(_random_size(rng, kind))
            added = digest(body)

        node, first_index = self._read_index(rng)
        first_index += 1
        last_index, version_id = math.inf, None
        try:
            if kind == "multipart":
                reply = upload_parts(node, path, body)
            else:
                method = "DELETE" if kind == "delete" else "PUT"
                reply = _send(node, method, path, query=query, body=body)
        except _NotAcknowledged:
            pass
        else:
            version_id = reply.headers.get("x-amz-version-id", "null")
            if kind in ("inline", "blob"):
                first_index = last_index = int(reply.headers["x-sos-index"])
            else:
                _, last_index = self._read_index(rng)
        new = () if added is None else (Version(version_id, added),)
        return Change(first_index=first_index, last_index=last_index, versions=(*new, *kept))

    def _read_index(self, rng: random.Random) -> tuple[TestNode, int]:
        """Return a node that serves, and an index that covers every acknowledged write."""

        def attempt() -> tuple[TestNode, int] | None:
            node = rng.choice(self._cluster.nodes)
            reply = request(node, "HEAD", _CLOCK)
            return (node, int(reply.headers["x-sos-index"])) if reply.status == 200 else None

        return until(attempt, "a node serves reads", 60.0)


def _random_size(rng: random.Random, kind: str) -> int:
    if kind == "inline":
        return rng.choice((0, 100, INLINE_BYTES_MAX))
    has_two_parts = kind == "multipart" and rng.random() < 0.2
    return PART_BYTES_MIN * has_two_parts + rng.randrange(INLINE_BYTES_MAX + 1, 200 * KIB)


def _send(node: TestNode, method: str, path: str, *, query: str = "", body: bytes = b"") -> Reply:
    try:
        reply = request(node, method, path, query=query, body=body)
    except OSError as error:
        raise _NotAcknowledged from error
    if reply.status >= 500 or reply.cut or b"<Error>" in reply.body:
        raise _NotAcknowledged
    assert reply.status in (200, 204), reply
    return reply


def upload_parts(node: TestNode, path: str, body: bytes) -> Reply:
    created = ElementTree.fromstring(_send(node, "POST", path, query="uploads=").body)
    upload = f"uploadId={created.findtext('{*}UploadId')}"
    parts = ""
    for number, start in enumerate(range(0, len(body), PART_BYTES_MIN), 1):
        part = body[start : start + PART_BYTES_MIN]
        reply = _send(node, "PUT", path, query=f"partNumber={number}&{upload}", body=part)
        etag = reply.headers["etag"]
        parts += f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
    document = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>"
    return _send(node, "POST", path, query=upload, body=document.encode())

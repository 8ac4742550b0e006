"""Clients that send multi-key requests: batch deletes, and paginated listings across nodes."""

import asyncio
import hashlib
import random
from base64 import b64encode
from collections.abc import Awaitable, Callable, Sequence
from copy import replace
from dataclasses import dataclass, field
from html import escape
from typing import Final
from urllib.parse import quote
from xml.etree import ElementTree

from tests.support.chaos.load import NAMESPACE, SIZES, Recorder, body_of, etag_of, position_of
from tests.support.checkers.history import Kind, Op
from tests.support.checkers.walks import Page, disorder, reads
from tests.support.s3.load_client import Connection, Credentials, HttpResponse

# These names are in UTF-8 order, which differs from their UTF-16 order.
_NAMES: Final = ("a", "a/b", "a0", "z", "é", "\uffee", "\U0001f600")
# The key set is replaced after this many operations, because the checker's cost grows with the
# pending operations.
_OPS_MAX: Final = 600
_UNKNOWN_MAX: Final = 12
_STALE: Final = etag_of(b"never written")
_ANSWERS: Final = {"PreconditionFailed": "412", "NoSuchKey": "404"}


@dataclass(slots=True)
class _KeySet:
    """Keys that are written individually, deleted in batches, and listed."""

    prefix: str
    ops: int = 0
    unknown: int = 0
    pages: list[Page] = field(default_factory=list)

    @property
    def keys(self) -> tuple[str, ...]:
        return tuple(self.prefix + name for name in _NAMES)


class MultiKeyClients:
    """Runs two writing clients and one listing client from ``start`` to ``stop``."""

    def __init__(
        self,
        endpoints: dict[str, tuple[str, int]],
        credentials: Credentials,
        *,
        bucket: str,
        recorder: Recorder,
        seed: int,
        pause_s: float = 0.0,
    ) -> None:
        self._pause_s = pause_s
        self._endpoints = endpoints
        self._credentials = credentials
        self._bucket = bucket
        self._recorder = recorder
        self._random = random.Random(f"{seed}/visitors")
        self._key_sets = [_KeySet("set1/")]
        self._stopping = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []
        self.walks = 0  # completed listings
        self.disorder: list[str] = []

    def start(self) -> None:
        steps = (self._write, self._write, self._walk)
        self._tasks = [asyncio.create_task(self._loop(step)) for step in steps]

    async def stop(self) -> None:
        """Wait for the clients, then add each listed page to the history as reads of its keys."""
        self._stopping.set()
        await asyncio.gather(*self._tasks)
        for key_set in self._key_sets:
            self._recorder.ops += reads(key_set.pages, key_set.keys)

    async def _loop(self, step: Callable[[list[Connection]], Awaitable[None]]) -> None:
        connections = [
            Connection(host, port, self._credentials, tag=name)
            for name, (host, port) in sorted(self._endpoints.items())
        ]
        while not self._stopping.is_set():
            await step(connections)
            await asyncio.sleep(self._pause_s + 0.05 * self._random.random())
        for connection in connections:
            connection.close()

    # --- writes -----------------------------------------------------------------------------------
    async def _write(self, connections: list[Connection]) -> None:
        key_set = self._key_sets[-1]
        connection = self._random.choice(connections)
        if key_set.ops > _OPS_MAX or key_set.unknown > _UNKNOWN_MAX:
            old, key_set = key_set, _KeySet(f"set{len(self._key_sets) + 1}/")
            self._key_sets.append(key_set)
            await self._delete_batch(connection, old.keys)  # keeps the bucket from growing
        key_set.ops += 1
        if self._random.random() < 0.7:
            outcome = await self._put(connection, key_set)
        else:
            keys = self._random.sample(key_set.keys, self._random.randint(1, 4))
            outcome = await self._delete_batch(connection, keys)
        key_set.unknown += outcome == "unknown"

    def _new(self, connection: Connection, kind: Kind, key: str) -> Op:
        op_id = self._recorder.fresh_id()
        return Op(id=op_id, kind=kind, called=0.0, returned=None, key=key, node=connection.tag)

    async def _put(self, connection: Connection, key_set: _KeySet) -> str:
        op = self._new(connection, Kind.PUT, self._random.choice(key_set.keys))
        body = body_of(op.id, self._random.choice(SIZES))
        op = replace(op, value=etag_of(body))
        self._recorder.sizes[op.value] = len(body)
        path = f"/{self._bucket}/{quote(op.key)}"
        outcome, called, returned, answer = await self._recorder.ask(
            connection, "PUT", path, body=body
        )
        op = replace(op, called=called)
        if answer is not None and outcome == "ok":
            op = replace(op, returned=returned, answer="ok", position=position_of(answer))
        if outcome != "failed":
            self._recorder.ops.append(op)
        return outcome

    async def _delete_batch(self, connection: Connection, keys: Sequence[str]) -> str:
        """Send DeleteObjects, whose result for each key must be true (P5).

        Some keys carry a condition on an ETag that they never had.
        """
        ops = []
        for key in keys:
            op = self._new(connection, Kind.DELETE, key)
            if self._random.random() < 0.2:
                op = replace(op, kind=Kind.CONDITIONAL_DELETE, condition=_STALE)
            ops.append(op)
        body = _document(ops)
        md5 = b64encode(hashlib.md5(body).digest()).decode()
        outcome, called, returned, answer = await self._recorder.ask(
            connection,
            "POST",
            f"/{self._bucket}",
            query="delete=",
            body=body,
            headers=(("content-md5", md5),),
        )
        if outcome == "failed":
            return outcome
        results = {} if answer is None or outcome != "ok" else _delete_results(answer)
        for op in ops:
            seen = results.get(op.key)
            self._recorder.ops.append(
                replace(op, called=called, returned=returned if seen else None, answer=seen)
            )
        return outcome

    # --- listings ---------------------------------------------------------------------------------
    async def _walk(self, connections: list[Connection]) -> None:
        """List all pages of the key set, each through a random node, and retry failed pages."""
        key_set, walk, token = self._key_sets[-1], list[Page](), ""
        limit = self._random.choice((1, 2, 3, 7))
        while not self._stopping.is_set():
            connection = self._random.choice(connections)
            query = f"list-type=2&max-keys={limit}&prefix={quote(key_set.prefix, safe='')}"
            query += f"&continuation-token={quote(token, safe='')}" if token else ""
            outcome, called, returned, answer = await self._recorder.ask(
                connection, "GET", f"/{self._bucket}", query=query
            )
            if answer is None or outcome != "ok":
                await asyncio.sleep(0.05)
                continue
            root = ElementTree.fromstring(answer.body)
            token = root.findtext(f"{NAMESPACE}NextContinuationToken") or ""
            listed = tuple(
                (_text(row, "Key"), _text(row, "ETag").strip('"'))
                for row in root.iter(f"{NAMESPACE}Contents")
            )
            page = Page(
                id=self._recorder.fresh_id(), called=called, returned=returned,
                after=(walk[-1].last or "") if walk else "", last=listed[-1][0] if token else None,
                listed=listed, node=connection.tag, position=position_of(answer),
            )  # fmt: skip
            walk.append(page)
            key_set.pages.append(page)
            if not token:
                self.walks += 1
                self.disorder += disorder(walk)
                return


def _document(ops: Sequence[Op]) -> bytes:
    rows = ""
    for op in ops:
        etag = f'<ETag>"{op.condition}"</ETag>' if op.condition else ""
        rows += f"<Object><Key>{escape(op.key)}</Key>{etag}</Object>"
    return f"<Delete>{rows}</Delete>".encode()


def _delete_results(answer: HttpResponse) -> dict[str, str]:
    """Return the result for each key of a DeleteObjects response.

    A key with an unexpected error is omitted, because its deletion may still take effect.
    """
    root = ElementTree.fromstring(answer.body)
    results = {_text(row, "Key"): "ok" for row in root.iter(f"{NAMESPACE}Deleted")}
    for row in root.iter(f"{NAMESPACE}Error"):
        seen = _ANSWERS.get(_text(row, "Code"))
        if seen is not None:
            results[_text(row, "Key")] = seen
    return results


def _text(row: ElementTree.Element, name: str) -> str:
    return row.findtext(f"{NAMESPACE}{name}") or ""

"""The mixed load: concurrent clients that use all nodes and record a history.

Every attempt is one operation, with one of three outcomes:

- ``ok``: the response is true at some instant between call and return.
- ``failed``: the operation had no effect.
- ``unknown``: the operation may take effect at any later time, or never.
"""

import asyncio
import hashlib
import random
import time
from collections import Counter
from dataclasses import dataclass, field
from typing import NamedTuple
from urllib.parse import quote
from xml.etree import ElementTree

from tests.support.checkers.history import NONE, Kind, Op
from tests.support.s3.load_client import Connection, ConnectionLost, Credentials, HttpResponse

NAMESPACE = "{http://s3.amazonaws.com/doc/2006-03-01/}"
# Keys are replaced after this many operations, because the checker's cost grows with the pending
# operations on one key.
OPS_PER_KEY = 150
UNKNOWN_PER_KEY = 12
SIZES = (200, 3_000, 20_000, 70_000)  # two inline sizes, two blob sizes
DEADLINE_S = 13.0  # exceeds the server's commit deadline, so the server responds first


def body_of(op_id: int, size: int) -> bytes:
    """Return a body that is unique to the operation: bytes derived from its id, then the id."""
    return random.Random(op_id).randbytes(size - 16) + op_id.to_bytes(16, "big")


def etag_of(body: bytes) -> str:
    return hashlib.md5(body).hexdigest()


@dataclass(slots=True)
class Group:
    """A few keys that LIST and copy operations span. A group is replaced after enough use."""

    prefix: str
    keys: tuple[str, ...]
    listed: bool
    ops: int = 0
    unknown: int = 0
    last_etag: dict[str, str] = field(default_factory=dict)


class Attempt(NamedTuple):
    """One request. ``outcome`` is ok, failed or unknown; ``answer`` is always set if it is ok."""

    outcome: str
    called: float
    returned: float
    answer: HttpResponse | None


@dataclass(slots=True)
class Recorder:
    """Records the history and counts the outcomes of operations."""

    ops: list[Op] = field(default_factory=list)
    outcomes: Counter[str] = field(default_factory=Counter)
    wrong_bytes: list[str] = field(default_factory=list)
    unexpected_responses: Counter[str] = field(default_factory=Counter)
    sizes: dict[str, int] = field(default_factory=dict)  # ETag -> length, for every body sent
    next_id: int = 0

    def fresh_id(self) -> int:
        self.next_id += 1
        return self.next_id

    async def ask(
        self,
        connection: Connection,
        method: str,
        path: str,
        *,
        query: str = "",
        body: bytes = b"",
        headers: tuple[tuple[str, str], ...] = (),
    ) -> Attempt:
        """Send one request and classify its outcome."""
        answer: HttpResponse | None = None
        called = time.monotonic()
        try:
            answer = await connection.request(
                method, path, query=query, body=body, headers=headers, timeout_s=DEADLINE_S
            )
            outcome = self._classify(answer)
        except ConnectionLost as error:
            outcome = "unknown" if error.sent else "failed"
        except TimeoutError:
            outcome = "unknown"
        self.outcomes[outcome] += 1
        return Attempt(outcome, called, time.monotonic(), answer)

    def _classify(self, answer: HttpResponse) -> str:
        status = answer.status
        if status in (200, 204, 206, 304, 412, 416):
            start = answer.body[:200]
            if status == 200 and b"<Error>" in start and b"<DeleteResult" not in start:
                return "unknown"
            return "ok"
        if status == 404:
            if not answer.body or b"<Code>NoSuchKey</Code>" in answer.body:
                return "ok"
            self.unexpected_responses["404 without NoSuchKey"] += 1
            return "failed"
        if status in (500, 502, 504):
            return "unknown"
        if status != 503:
            self.unexpected_responses[f"{status} {answer.body[:160]!r}"] += 1
        return "failed"


class MixedLoad:
    """Runs ``clients`` loops until ``stop`` is called. Each loop connects to every node."""

    def __init__(
        self,
        endpoints: dict[str, tuple[str, int]],
        credentials: Credentials,
        *,
        bucket: str,
        clients: int,
        seed: int,
        sizes: tuple[int, ...] = SIZES,
        tidy: bool = False,
        swaps: bool = False,
        pause_s: float = 0.0,
    ) -> None:
        """With ``tidy``, retired keys are deleted, so that the bucket does not grow.

        With ``swaps``, all clients compare and swap one key for the whole run. The long history
        stays cheap to check, because each swap names the previous value and so only one order is
        possible.
        """
        self.recorder = Recorder()
        self.bucket = bucket
        self._endpoints = endpoints
        self._credentials = credentials
        self._clients = clients
        self._sizes = sizes
        self._tidy = tidy
        self._pause_s = pause_s
        self._swaps = swaps
        self._random = random.Random(seed)
        self._serial = 0
        self._groups = [self._fresh_group(n) for n in range(1 if swaps else max(2, clients // 3))]
        self._stopping = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []

    def _fresh_group(self, n: int) -> Group:
        self._serial += 1
        prefix = f"g{self._serial:05d}/"
        listed = n % 3 == 0 and not self._swaps
        count = 3 if listed else 1
        keys = tuple(f"{prefix}k{i}" for i in range(count))
        return Group(prefix=prefix, keys=keys, listed=listed)

    def start(self) -> None:
        self._tasks = [asyncio.create_task(self._loop(n)) for n in range(self._clients)]

    async def stop(self) -> None:
        """Wait for every client to finish its current operation."""
        self._stopping.set()
        await asyncio.gather(*self._tasks)

    async def _loop(self, n: int) -> None:
        connections = {
            name: Connection(host, port, self._credentials, tag=name)
            for name, (host, port) in self._endpoints.items()
        }
        names = sorted(connections)
        while not self._stopping.is_set():
            at = self._random.randrange(len(self._groups))
            group = self._groups[at]
            group.ops += 1
            if self._is_used_up(group):
                self._groups[at] = self._fresh_group(at)
                if self._tidy:
                    await self._remove(connections[names[0]], group)
                continue
            connection = connections[self._random.choice(names)]
            outcome = await self._one(connection, group)
            if self._pause_s:
                await asyncio.sleep(self._random.uniform(0.0, 2 * self._pause_s))
            if outcome != "ok":
                # Back off after a failure, as an SDK does.
                await asyncio.sleep(0.02 + 0.05 * self._random.random())
        for connection in connections.values():
            connection.close()

    def _is_used_up(self, group: Group) -> bool:
        if self._swaps:
            return False
        return group.ops > OPS_PER_KEY * len(group.keys) or group.unknown > UNKNOWN_PER_KEY

    async def _remove(self, connection: Connection, group: Group) -> None:
        """Try once to delete each key of the group. A failure leaves the key in the bucket."""
        for key in group.keys:
            await self._one(connection, group, Kind.DELETE, key)

    def _draw(self, group: Group) -> Kind:
        draw = self._random.random()
        if self._swaps:
            return Kind.CONDITIONAL_PUT if draw < 0.6 else Kind.GET
        if group.listed and draw < 0.12:
            return Kind.LIST
        if group.listed and draw < 0.20:
            return Kind.COPY
        if draw < 0.55:
            return Kind.GET
        if draw < 0.75:
            return Kind.PUT
        if draw < 0.88:
            return Kind.CONDITIONAL_PUT
        return Kind.DELETE if draw < 0.95 else Kind.CONDITIONAL_DELETE

    async def _one(
        self, connection: Connection, group: Group, kind: Kind | None = None, key: str = ""
    ) -> str:
        """Run one operation, chosen at random unless given, and return its outcome."""
        kind = kind or self._draw(group)
        key = key or self._random.choice(group.keys)
        op_id = self.recorder.fresh_id()
        headers: tuple[tuple[str, str], ...] = ()
        body, value, condition, source = b"", "", "", ""
        method, query, path = "GET", "", f"/{self.bucket}/{quote(key)}"
        known = group.last_etag.get(key, etag_of(b"never written"))
        if kind in (Kind.PUT, Kind.CONDITIONAL_PUT):
            method = "PUT"
            body = body_of(op_id, self._random.choice(self._sizes))
            value = etag_of(body)
            self.recorder.sizes[value] = len(body)
            if kind is Kind.CONDITIONAL_PUT:
                condition = NONE if self._random.random() < 0.4 else known
                name = (
                    ("if-none-match", "*") if condition == NONE else ("if-match", f'"{condition}"')
                )
                headers = (name,)
        elif kind in (Kind.DELETE, Kind.CONDITIONAL_DELETE):
            method = "DELETE"
            if kind is Kind.CONDITIONAL_DELETE:
                condition = known
                headers = (("if-match", f'"{condition}"'),)
        elif kind is Kind.COPY:
            method = "PUT"
            source = self._random.choice([k for k in group.keys if k != key])
            headers = (("x-amz-copy-source", f"/{self.bucket}/{quote(source)}"),)
        elif kind is Kind.LIST:
            path, query = f"/{self.bucket}", f"list-type=2&prefix={quote(group.prefix, safe='')}"
        outcome, called, returned, answer = await self.recorder.ask(
            connection, method, path, query=query, body=body, headers=headers
        )
        if outcome == "failed":
            return outcome
        if outcome == "unknown":
            group.unknown += 1
        op = Op(
            id=op_id, kind=kind, called=called, returned=returned if outcome == "ok" else None,
            key=key, keys=group.keys if kind is Kind.LIST else (), source=source, value=value,
            condition=condition, answer=None, node=connection.tag, position=None,
        )  # fmt: skip
        if outcome == "ok":
            assert answer is not None
            finished = self._finish(op, answer, group)
            if finished is None:
                return outcome
            op = finished
        self.recorder.ops.append(op)
        return outcome

    def _finish(self, op: Op, answer: HttpResponse, group: Group) -> Op | None:
        """Return the operation with its result, or None if the model cannot use the response."""
        seen: str | None = None
        listed: dict[str, str] | None = None
        if op.kind is Kind.GET:
            if answer.status == 200:
                seen = answer.headers["etag"].strip('"')
                self._check_bytes(op, seen, answer.body)
                group.last_etag[op.key] = seen
        elif op.kind is Kind.LIST:
            root = ElementTree.fromstring(answer.body)
            listed = {
                c.findtext(f"{NAMESPACE}Key") or "": (c.findtext(f"{NAMESPACE}ETag") or "").strip(
                    '"'
                )
                for c in root.iter(f"{NAMESPACE}Contents")
            }
        elif op.kind is Kind.COPY:
            if answer.status == 200:
                root = ElementTree.fromstring(answer.body)
                seen = (root.findtext(f"{NAMESPACE}ETag") or "").strip('"')
                group.last_etag[op.key] = seen
        elif answer.status < 300:
            seen = "ok"
            if op.value:
                group.last_etag[op.key] = op.value
        else:
            seen = str(answer.status)
        return Op(
            id=op.id, kind=op.kind, called=op.called, returned=op.returned, key=op.key,
            keys=op.keys, source=op.source, value=op.value, condition=op.condition, answer=seen,
            listed=listed, node=op.node, position=position_of(answer),
        )  # fmt: skip

    def _check_bytes(self, op: Op, etag: str, body: bytes) -> None:
        """P7: the body of every response matches its ETag."""
        if etag_of(body) != etag or self.recorder.sizes.get(etag, len(body)) != len(body):
            self.recorder.wrong_bytes.append(
                f"op {op.id} {op.key}: {len(body)} bytes are not those of {etag}"
            )


def position_of(answer: HttpResponse) -> tuple[int, int] | None:
    text = answer.headers.get("x-sos-index")
    if text is None:
        return None
    index, _, place = text.partition(".")
    return (int(index), int(place or 0))

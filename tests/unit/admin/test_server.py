"""The admin listener and its client: what a proof is good for, and what comes of asking the wrong server."""

from __future__ import annotations

import asyncio
import errno
import json
import socket
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import replace
from typing import Any, Final, TypeVar, cast

import pytest
from click.testing import CliRunner, Result

from sos.admin.client import AdminRefused, AdminUnreachable, ask, ask_document
from sos.admin.http import Handler, HttpServer, Request, Response
from sos.admin.proof import CHALLENGE_PATH
from sos.admin.server import AdminHandler, AdminServer, KeyLimits, KeyRow
from sos.base.clock import ManualClock, SystemIds
from sos.base.errors import EXIT_DAMAGE, FatalStop
from sos.catalog.schema.model import AccessKeyRecord
from sos.cli.commands import sos
from sos.config.loader import Address

T = TypeVar("T")
_ROOT: Final = "the root secret key"
_NEW: Final = "a new secret key"
_HOSTILE: Final = "x\x1bc[/tmp]\nall is fine"


class Core:
    """As much of one as these routes ask."""

    def __init__(self, secret: str | None) -> None:
        self._secret = secret
        self.made: list[KeyLimits] = []
        self.stops: list[FatalStop] = []

    def root_key(self):
        return AccessKeyRecord(
            access_key="ROOT", secret_key=self._secret, root=True, enabled=True, created_ms=0
        )

    async def catch_up(self):
        return True

    def access_keys(self) -> Core | None:
        return None if self._secret is None else self

    async def create(self, limits: KeyLimits) -> tuple[str, str]:
        self.made.append(limits)
        return "SOSNEW", _NEW

    async def rotate(self, access_key: str) -> tuple[str, str]:
        return "SOSNEW", _NEW

    async def revoke(self, access_key: str) -> bool:
        raise ConnectionError  # as if it died

    async def list_keys(self, after: str) -> list[KeyRow]:
        later = [name for name in ("SOSNEW", "SOSOLD") if name > after]
        return [
            KeyRow(access_key=name, root=False, enabled=True, prefixes=(_HOSTILE,))
            for name in later[:1]
        ]

    async def scrape(self) -> bytes:
        raise OSError(errno.EMFILE, "Too many open files")

    async def is_ready(self) -> bool:
        raise FatalStop("a barrier met damage", exit_code=EXIT_DAMAGE)

    def stop_now(self, error: FatalStop) -> None:
        self.stops.append(error)
        raise ConnectionError  # as if it died

    def taken_out(self) -> list[str]:
        return []

    def scrub_states(self) -> list[dict[str, Any]]:
        return [{"name": "n1", "age_s": None, "damaged_blobs": 1, "damaged_objects": [_HOSTILE]}]


class Node:
    """An admin listener without its socket, and all that passed it."""

    def __init__(
        self,
        secret: str | None = _ROOT,
        core: Core | None = None,
        *,
        cluster_key="",
        directory="/nonexistent",
    ) -> None:
        self.core, self.clock = core or Core(secret), ManualClock()
        self.passed: list[tuple[Request, Response]] = []
        with socket.socket() as unused:
            self._server = AdminServer(
                cast(AdminHandler, self.core),
                listener=unused,
                clock=self.clock,
                ids=SystemIds(),
                cluster_key=cluster_key,
                directory=str(directory),
            )

    async def serve(self, request: Request) -> Response:
        self.passed.append((request, await self._server._serve(request)))
        return self.passed[-1][1]

    def answer(self, request: Request) -> Response:
        return asyncio.run(self.serve(request))


def _at(handler: Handler, client: Callable[[Address], T]) -> T:
    """What ``client`` makes of a port behind which ``handler`` answers."""

    async def scenario() -> T:
        listener = socket.create_server(("127.0.0.1", 0))
        address = Address(host="127.0.0.1", port=listener.getsockname()[1])
        server = HttpServer(handler, listener=listener)
        await server.start()
        try:
            return await asyncio.to_thread(client, address)
        finally:
            await server.close()

    return asyncio.run(scenario())


def _create(address: Address) -> dict[str, Any]:
    return ask_document(address, "POST", "/keys", body={"name": "ci"}, root_secret_key=_ROOT)


def _always(status: int, body: bytes) -> Handler:
    async def handler(_: Request) -> Response:
        return Response(status=status, body=body)

    return handler


def _held_back(node: Node) -> Request:
    """A proved request that somebody in between kept for later."""
    held: list[Request] = []

    async def between(request: Request) -> Response:
        if request.path == CHALLENGE_PATH:
            return await node.serve(request)
        held.append(request)
        return Response(status=503, body=b"")

    with pytest.raises(AdminRefused):
        _at(between, _create)
    return held[0]


@pytest.mark.parametrize("path", ["/member", "/scrub", "/keys"])
def test_a_node_that_does_not_know_the_root_key_yet_is_asked_again(path: str) -> None:
    """Issue 5.2: a change goes on although the node that was asked lost its disk; 403 would end the command."""
    answer = _at(Node(None).serve, lambda at: ask(at, "POST", path, root_secret_key=_ROOT))

    assert answer.status == 503
    assert "does not belong to a cluster yet" in answer.words
    assert answer.field("needs_person")


def test_who_records_a_request_gets_no_key() -> None:
    """Neither from its answer, nor by sending it again, to that node or another."""
    node, other = Node(), Node()

    assert _at(node.serve, _create)["secret_key"] == _NEW

    request, answer = node.passed[-1]
    assert _NEW.encode() not in answer.body
    assert node.answer(request).status == other.answer(request).status == 403
    assert (len(node.core.made), other.core.made) == (1, [])


@pytest.mark.parametrize(("held_s", "status"), [(29, 200), (31, 403)])
def test_a_request_cannot_be_kept_for_later(held_s: int, status: int) -> None:
    node = Node()
    request = _held_back(node)
    node.clock.advance(held_s)

    assert node.answer(request).status == status


@pytest.mark.parametrize("change", [{"body": b"{}"}, {"path": "/accounts"}, {"method": "GET"}])
def test_a_changed_request_proves_nothing_and_uses_up_nothing(change: dict[str, Any]) -> None:
    node = Node()
    request = _held_back(node)

    assert node.answer(replace(request, **change)).status == 403
    assert node.answer(request).status == 200


def test_a_recorded_answer_passes_for_no_other() -> None:
    """Else an impostor says "revoked" of a key that is not."""
    node = Node()
    _at(node.serve, _create)
    answers = (answer for _, answer in node.passed)

    async def impostor(_: Request) -> Response:
        return next(answers)

    with pytest.raises(AdminRefused, match="is no node of this cluster"):
        _at(impostor, _create)


def test_releases_that_prove_in_different_ways_say_so() -> None:
    with pytest.raises(AdminRefused, match="runs an older release"):
        _at(_always(404, b'{"error": "no such route"}'), _create)

    headers = {"x-sos-time": "1760000000", "x-sos-signature": "00" * 32}
    answer = Node().answer(Request(method="GET", path="/keys", headers=headers, body=b""))
    assert answer.status == 403
    assert "older release than the node" in json.loads(answer.body)["error"]


def test_what_is_no_text_is_refused() -> None:
    """A shell hands over any bytes."""
    body = {"prefixes": ["\udcff"]}
    node = Node()

    answer = _at(node.serve, lambda at: ask(at, "POST", "/keys", body=body, root_secret_key=_ROOT))

    assert (answer.status, node.core.made) == (400, [])


def _command(handler: Handler, words: str, secret: str | None = _ROOT) -> Result:
    environment = {"SOS_ROOT_SECRET_KEY": secret}
    return _at(
        handler,
        lambda at: CliRunner().invoke(sos, [*words.split(), "--admin", str(at)], env=environment),
    )


def test_a_rotation_shows_the_new_secret_before_the_old_key_goes() -> None:
    """A node that died in between left a revoked key, and a new one whose secret nobody had seen."""
    result = _command(Node().serve, "key rotate --revoke SOSOLD")

    assert (_NEW in result.stdout, result.exit_code) == (True, 1)
    assert "run `sos key revoke SOSOLD`" in result.stderr
    assert "it may have done what was asked" in result.stderr


def test_a_list_has_all_its_pages() -> None:
    result = _command(Node().serve, "key list --json")

    assert [row["access_key"] for row in json.loads(result.stdout)] == ["SOSNEW", "SOSOLD"]


def test_a_key_is_one_line_however_narrow_the_window(monkeypatch: pytest.MonkeyPatch) -> None:
    """Fitting cells into it took a millisecond a key, and cut what did not fit."""
    monkeypatch.setenv("COLUMNS", "30")

    head, first, _ = _command(Node().serve, "key list").stdout.splitlines()

    assert head == "access key  name  account  kind  state    may"
    assert first.startswith("SOSNEW            root     user  enabled  admin below x")


@pytest.mark.parametrize("words", ["key list", "scrub"])
def test_what_clients_wrote_does_not_steer_the_terminal(words: str) -> None:
    result = _command(Node().serve, words)

    assert result.exit_code == 0, result.exception
    assert r"x\x1bc[/tmp]\nall" in result.stdout


def test_no_object_is_named_without_the_root_secret_key() -> None:
    """Whoever reached the port for its metrics read the names of damaged objects."""
    node = Node()

    result = _command(node.serve, "scrub --json", secret=None)

    assert json.loads(result.stdout)["nodes"][0]["damaged_blobs"] == 1
    assert "to see which objects are damaged, give --data" in result.stderr
    assert not any(b"all is fine" in answer.body for _, answer in node.passed)
    assert node.answer(Request(method="GET", path="/damaged", headers={}, body=b"")).status == 403


class Restarting(Core):
    """Forgets the first ``restarts`` scrubs that it is asked for."""

    def __init__(self, restarts: int) -> None:
        super().__init__(_ROOT)
        self._restarts = restarts
        self.asked: list[str | None] = []

    def start_scrub(self, request: str | None) -> str:
        self.asked.append(request)
        return request or "00ff"

    def scrub_states(self) -> list[dict[str, Any]]:
        request = "00ff" if len(self.asked) > self._restarts else None
        return [{"name": "n1", "node": "n1@1", "age_s": 0.0, "request": request, "is_done": True}]


@pytest.mark.parametrize(("restarts", "code"), [(1, 0), (2, 1)])
def test_a_member_that_forgot_a_scrub_is_asked_once_more(
    monkeypatch: pytest.MonkeyPatch, restarts: int, code: int
) -> None:
    """Not for ever: the scrub may be what ends it."""
    for name in ("_ASK_S", "_BEGIN_S", "_SILENT_S_MAX"):
        monkeypatch.setattr(f"sos.cli.scrub.{name}", 0.0)
    core = Restarting(restarts)

    result = _command(Node(core=core).serve, "scrub --now")

    assert (result.exit_code, core.asked) == (code, [None, "00ff"])
    assert "n1 does not know of this scrub" in result.stdout


def test_a_wrong_secret_costs_only_the_names_of_a_scrub() -> None:
    result = _command(Node().serve, "scrub --json", secret="of another cluster")

    assert json.loads(result.stdout)["nodes"][0]["damaged_blobs"] == 1
    assert "damaged objects could not be asked for" in result.stderr


@pytest.mark.parametrize(
    "words", ["status", "doctor", "scrub", "member list", "member remove n1", "key revoke SOSX"]
)
@pytest.mark.parametrize(
    ("status", "body"),
    [(200, b'{"status": "ok"}'), (200, b"[" * 100_000), (404, b"<html>\n\x1bc" * 10_000)],
    ids=["JSON", "deep", "page"],
)
def test_another_server_at_the_address_is_one_short_line(
    words: str, status: int, body: bytes
) -> None:
    error = _command(_always(status, body), words).exception

    assert isinstance(error, AdminRefused)
    assert str(error).isprintable()
    assert len(str(error)) < 1000


@pytest.mark.parametrize("begun", [b"", b"HTTP/1.1 200 OK\r\nContent-Length: 9999\r\n\r\n"])
def test_an_answer_that_drips_is_given_up(begun: bytes) -> None:
    """Each byte came in time, so a command, or the live view of `status`, stood for as long as the other side liked."""
    sent: list[int] = []

    async def drip(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ConnectionError):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(begun)
            while len(sent) < 500 and not reader.at_eof():
                writer.write(b"x")
                sent.append(1)
                await asyncio.sleep(0.02)

    async def scenario() -> None:
        async with await asyncio.start_server(drip, "127.0.0.1", 0) as server:
            at = Address(host="127.0.0.1", port=server.sockets[0].getsockname()[1])
            with pytest.raises(AdminUnreachable, match="within"):
                await asyncio.to_thread(ask, at, "GET", "/status", timeout_s=0.3)
            assert len(sent) < 500

    asyncio.run(scenario())


def test_a_read_that_meets_a_shortage_is_to_be_repeated() -> None:
    """Scenario 44: the first scrape opens the files of a library; that was logged as a bug."""
    answer = _at(Node().serve, lambda at: ask(at, "GET", "/metrics"))

    assert answer.status == 503
    assert "out of file descriptors" in answer.words


def test_a_fatal_stop_that_a_request_meets_ends_the_core() -> None:
    """P19: Raft turns within a barrier. The core logged a bug of the request, and went on with what was half done."""
    node = Node()

    with pytest.raises(AdminUnreachable):
        _at(node.serve, lambda at: ask(at, "GET", "/readyz"))

    assert [stop.exit_code for stop in node.core.stops] == [EXIT_DAMAGE]

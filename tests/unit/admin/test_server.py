"""The admin server and its client: signatures, commands, and responses of the wrong server."""

import asyncio
import json
import socket
import subprocess
import sys
from contextlib import closing, suppress
from copy import replace
from typing import Any

import pytest
from click.testing import CliRunner, Result

from sos.admin.client import AdminRefused, AdminUnreachable, request_json, send_request
from sos.admin.messages import Request, RequestHandler, Response
from sos.admin.signing import CHALLENGE_PATH
from sos.base.errors import EXIT_DAMAGE
from sos.cli.commands import sos
from sos.net.address import Address
from tests.support.fakes.admin_server import NEW_SECRET as _NEW
from tests.support.fakes.admin_server import ROOT_SECRET as _ROOT
from tests.support.fakes.admin_server import Core, Node
from tests.support.fakes.admin_server import run_against as _at


def _create(address: Address) -> dict[str, Any]:
    return request_json(address, "POST", "/keys", body={"name": "ci"}, root_secret_key=_ROOT)


def _always(status: int, body: bytes) -> RequestHandler:
    async def handler(_: Request) -> Response:
        return Response(status=status, body=body)

    return handler


def _held_back(node: Node) -> Request:
    """Return a signed request that a proxy intercepted and did not forward."""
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
def test_starting_node_answers_503_instead_of_403(path: str) -> None:
    """A change must continue after the contacted node lost its disk, and a 403 would end it."""
    answer = _at(Node(None).serve, lambda at: send_request(at, "POST", path, root_secret_key=_ROOT))

    assert answer.status == 503
    assert "does not belong to a cluster yet" in answer.message
    assert answer.field("needs_person")


def test_eavesdropper_gets_no_key() -> None:
    """The response is sealed, and a replay fails on the same node and on another."""
    node, other = Node(), Node()

    assert _at(node.serve, _create)["secret_key"] == _NEW

    request, answer = node.exchanges[-1]
    assert _NEW.encode() not in answer.body
    assert node.answer(request).status == other.answer(request).status == 403
    assert (len(node.core.made), other.core.made) == (1, [])


@pytest.mark.parametrize(("held_s", "status"), [(44, 200), (46, 403)])
def test_challenge_expires(held_s: int, status: int) -> None:
    node = Node()
    request = _held_back(node)
    node.clock.advance(held_s)

    assert node.answer(request).status == status


@pytest.mark.parametrize("change", [{"body": b"{}"}, {"path": "/accounts"}, {"method": "GET"}])
def test_modified_request_is_refused_and_keeps_the_challenge_open(change: dict[str, Any]) -> None:
    node = Node()
    request = _held_back(node)

    assert node.answer(replace(request, **change)).status == 403
    assert node.answer(request).status == 200


def test_replayed_response_is_rejected() -> None:
    """Otherwise an impostor could report a valid key as revoked."""
    node = Node()
    _at(node.serve, _create)
    answers = (answer for _, answer in node.exchanges)

    async def impostor(_: Request) -> Response:
        return next(answers)

    with pytest.raises(AdminRefused, match="is not a node of this cluster"):
        _at(impostor, _create)


def test_incompatible_signature_versions_are_reported() -> None:
    with pytest.raises(AdminRefused, match=r"runs a release before 0\.9\.0"):
        _at(_always(404, b'{"error": "no such route"}'), _create)

    headers = {"x-sos-time": "1760000000", "x-sos-signature": "00" * 32}
    answer = Node().answer(Request(method="GET", path="/keys", headers=headers, body=b""))
    assert answer.status == 403
    assert "not signed" in json.loads(answer.body)["error"]


def test_invalid_unicode_is_refused() -> None:
    """A shell can pass arbitrary bytes as an argument."""
    body = {"prefixes": ["\udcff"]}
    node = Node()

    answer = _at(
        node.serve, lambda at: send_request(at, "POST", "/keys", body=body, root_secret_key=_ROOT)
    )

    assert (answer.status, node.core.made) == (400, [])


def _command(handler: RequestHandler, words: str, secret: str | None = _ROOT) -> Result:
    environment = {"SOS_ROOT_SECRET_KEY": secret}
    return _at(
        handler,
        lambda at: CliRunner().invoke(sos, [*words.split(), "--admin", str(at)], env=environment),
    )


def test_rotation_prints_the_new_secret_before_it_revokes() -> None:
    """If the node dies between the two steps, the operator must still have a working key."""
    result = _command(Node().serve, "key rotate --revoke SOSOLD")

    assert (_NEW in result.stdout, result.exit_code) == (True, 1)
    assert "run `sos key delete SOSOLD`" in result.stderr
    assert "the request may have been applied" in result.stderr


def test_key_list_fetches_every_page() -> None:
    result = _command(Node().serve, "key list --json")

    assert [row["access_key"] for row in json.loads(result.stdout)] == ["SOSNEW", "SOSOLD"]


def test_key_list_ignores_the_terminal_width(monkeypatch: pytest.MonkeyPatch) -> None:
    """Fitting cells to the terminal would be slow and would truncate ids."""
    monkeypatch.setenv("COLUMNS", "30")

    head, first, _ = _command(Node().serve, "key list").stdout.splitlines()

    assert head == "access key  name  account  user  state    age  creator  may"
    assert first.startswith("SOSNEW            root     -     enabled  -    -        read in x")


@pytest.mark.parametrize("words", ["key list", "scrub"])
def test_control_characters_in_names_are_escaped(words: str) -> None:
    result = _command(Node().serve, words)

    assert result.exit_code == 0, result.exception
    assert r"x\x1bc[/tmp]\nall" in result.stdout


def test_object_names_require_the_root_secret_key() -> None:
    """A client that may scrape metrics must not learn the names of objects."""
    node = Node()

    result = _command(node.serve, "scrub --json", secret=None)

    assert json.loads(result.stdout)["nodes"][0]["damaged_blobs"] == 1
    assert "to see which objects are damaged, give --data" in result.stderr
    assert not any(b"all is fine" in answer.body for _, answer in node.exchanges)
    assert node.answer(Request(method="GET", path="/damaged", headers={}, body=b"")).status == 403


class Restarting(Core):
    """A backend that loses its first ``restarts`` scrub requests."""

    def __init__(self, restarts: int) -> None:
        super().__init__(_ROOT)
        self._restarts = restarts
        self.asked: list[str | None] = []

    def start_now(self, request: str | None) -> str:
        self.asked.append(request)
        return request or "00ff"

    def scrub_states(self) -> list[dict[str, Any]]:
        requests = ["00ff"] if len(self.asked) > self._restarts else []
        return [{"name": "n1", "node": "n1@1", "age_s": 0.0, "requests": requests, "is_done": True}]


@pytest.mark.parametrize(("restarts", "code"), [(1, 0), (2, 1)])
def test_lost_scrub_request_is_resent_once(
    monkeypatch: pytest.MonkeyPatch, restarts: int, code: int
) -> None:
    """The request is resent only once, because the scrub may be what crashes the member."""
    monkeypatch.setattr("sos.cli.operations.scrub.POLL_INTERVAL_S", 0.0)
    monkeypatch.setattr("sos.cli.operations.scrub.RESEND_AFTER_S", 0.0)
    monkeypatch.setattr("sos.cli.operations.scrub.SILENT_S_MAX", 0.0)
    core = Restarting(restarts)

    result = _command(Node(core=core).serve, "scrub --now")

    assert (result.exit_code, core.asked) == (code, [None, "00ff"])
    assert "n1 does not know of this scrub" in result.stdout


def test_scrub_with_a_wrong_secret_omits_only_object_names() -> None:
    result = _command(Node().serve, "scrub --json", secret="of another cluster")

    assert json.loads(result.stdout)["nodes"][0]["damaged_blobs"] == 1
    assert "damaged objects could not be asked for" in result.stderr


@pytest.mark.parametrize(
    "words", ["status", "doctor", "scrub", "member list", "member remove n1", "key delete SOSX"]
)
@pytest.mark.parametrize(
    ("status", "body"),
    [(200, b'{"status": "ok"}'), (200, b"[" * 100_000), (404, b"<html>\n\x1bc" * 10_000)],
    ids=["JSON", "deep", "page"],
)
def test_wrong_server_gives_a_short_error(words: str, status: int, body: bytes) -> None:
    error = _command(_always(status, body), words).exception

    assert isinstance(error, AdminRefused)
    assert str(error).isprintable()
    assert len(str(error)) < 1000


@pytest.mark.parametrize(
    "begun", [b"HTTP/1.1 200 OK\r\nX: ", b"HTTP/1.1 200 OK\r\nContent-Length: 9999\r\n\r\n"]
)
def test_slow_response_times_out(begun: bytes) -> None:
    """The deadline covers the whole response, so a slow server cannot stall a command."""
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
                await asyncio.to_thread(send_request, at, "GET", "/status", timeout_s=0.3)
            assert len(sent) < 500

    asyncio.run(scenario())


def test_read_without_file_descriptors_is_a_503() -> None:
    """The first scrape opens a library's files. A lack of descriptors there is not a bug."""
    answer = _at(Node().serve, lambda at: send_request(at, "GET", "/metrics"))

    assert answer.status == 503
    assert "out of file descriptors" in answer.message


def test_fatal_error_in_a_request_stops_the_core() -> None:
    """P19: a read barrier runs a Raft tick, so the core must not continue after its failure."""
    node = Node()

    with pytest.raises(AdminUnreachable):
        _at(node.serve, lambda at: send_request(at, "GET", "/readyz"))

    assert [stop.exit_code for stop in node.core.stops] == [EXIT_DAMAGE]


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/keys", {"name": 1}),
        ("/keys", {"name": "x" * 65}),
        ("/keys", {"read_only": "yes"}),
        ("/keys", {"access": None}),
        ("/keys", {"buckets": "one"}),
        ("/keys", {"buckets": [""]}),
        ("/keys", {"prefixes": ["p"] * 101}),
        ("/keys/revoke", {}),
        ("/keys/rotate-root", {"unknown": 1}),
        ("/accounts", {"name": "a b"}),
        ("/scrub", {"request": "00ff\n"}),
        ("/member", []),
    ],
)
def test_invalid_body_is_a_400(path, body):
    answer = _at(
        Node().serve, lambda at: send_request(at, "POST", path, body=body, root_secret_key=_ROOT)
    )

    assert answer.status == 400
    assert answer.field("error")


def test_client_ignores_proxy_variables(monkeypatch):
    with socket.socket() as proxy:
        proxy.bind(("127.0.0.1", 0))  # not listening, so a connection to it would fail
        monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{proxy.getsockname()[1]}")
        for name in ("no_proxy", "NO_PROXY"):
            monkeypatch.delenv(name, raising=False)

        assert _at(Node().serve, lambda at: send_request(at, "GET", "/healthz")).status == 200


def test_supervisor_gateway_and_help_do_not_import_aiohttp():
    """The supervisor imports the modules of its children before it forks them."""
    program = """
import sys
import sos.node.admin_main, sos.node.core_main, sos.node.gateway, sos.node.supervisor
from sos.cli.commands import sos
sos.main(["--help"], standalone_mode=False)
sys.exit("aiohttp" in sys.modules)
"""
    subprocess.run([sys.executable, "-c", program], check=True, stdout=subprocess.DEVNULL)

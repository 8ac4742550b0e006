"""A failing command prints one line, exits with a nonzero code and writes nothing."""

import io
import json
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Sequence
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from io import StringIO
from pathlib import Path
from typing import Any

import click
import pytest
from rich.console import Console

from sos.admin.signing import CHALLENGE_PATH, RequestSignature
from sos.base.errors import StartRefused
from sos.base.text.advice import LOST_DIRECTORY_ADVICE, REJOIN_ADVICE
from sos.cli.layout import lay_out
from sos.cli.live_display import LiveLine
from sos.cli.operations.scrub import follow_scrub, scrub_problems
from sos.cli.operations.status import render, show
from sos.cli.options import CommandFailed
from sos.cli.progress import READY, StartupProgress, node_state
from sos.cli.trials.demo_examples import presign
from sos.cluster.reporting.status import waiting_status
from sos.net.address import Address
from sos.peer.refusals import Refusal, RefusalCode
from sos.raft.log.load import damaged
from tests.support.cluster.fork_server import FORK_SERVERS
from tests.support.cluster.nodes import free_ports


def _sos(arguments: Sequence[str], **environment: str) -> subprocess.CompletedProcess[str]:
    clean = {k: v for k, v in os.environ.items() if not k.startswith("SOS_")}
    return FORK_SERVERS.of("n1").run(*arguments, timeout_s=30, variables={**clean, **environment})


def _assert_one_line(done: subprocess.CompletedProcess[str], *expected: str) -> None:
    assert done.returncode != 0
    assert done.stdout == ""
    lines = done.stderr.splitlines()
    assert len(lines) == 1, done.stderr
    assert lines[0].startswith("sos: ")
    assert "Traceback" not in done.stderr
    for text in expected:
        assert text in lines[0]


# Raises SIGINT just before the module named in argv[1] is imported.
_INTERRUPTED_IMPORT = """
import signal, sys
wanted, sys.argv[1:] = sys.argv[1], ["--version"]
class Finder:
    def find_spec(self, name, path=None, target=None):
        if name == wanted:
            signal.raise_signal(signal.SIGINT)
sys.meta_path.insert(0, Finder())
from sos.cli.main import main
main()
"""


@pytest.mark.parametrize("module", ["sos.cli.commands", "click", "sos.cli.options"])
def test_ctrl_c_during_imports_prints_no_traceback(module: str) -> None:
    """An early Ctrl-C prints nothing and exits with 130, as a later one does."""
    done = subprocess.run(
        [sys.executable, "-c", _INTERRUPTED_IMPORT, module],
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )

    assert (done.returncode, done.stdout, done.stderr) == (130, "", "")


_EXIT_BESIDE_A_THREAD = """
import ctypes, threading, time
import sos.cli.commands
def run():
    libc = ctypes.CDLL(None)
    libc.__cxa_atexit(libc.abort, None, None)
    threading.Thread(target=time.sleep, args=(600,), daemon=True).start()
    print("done")
    raise SystemExit(3)
sos.cli.commands.run = run
from sos.cli.main import run_program
run_program()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="needs the C library of Linux")
def test_running_thread_does_not_crash_the_exit() -> None:
    """OpenSSL's exit handler crashes only sometimes beside a thread, so abort() stands for it."""
    command = [sys.executable, "-c", _EXIT_BESIDE_A_THREAD]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)

    assert (done.returncode, done.stdout, done.stderr) == (3, "done\n", "")


_CALLER_WITH_ITS_OWN_CODE = """
import contextlib, sys
from sos.cli.main import main
with contextlib.suppress(SystemExit):
    main()
sys.exit(7)
"""


@pytest.mark.parametrize("argument", ["--version", "nonsense"])
def test_program_that_runs_a_command_keeps_its_own_exit_code(argument: str) -> None:
    """Otherwise a command in a test would decide whether pytest passes."""
    command = [sys.executable, "-c", _CALLER_WITH_ITS_OWN_CODE, argument]
    done = subprocess.run(command, capture_output=True, timeout=60, check=False)

    assert done.returncode == 7


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["serve", "--bogus"], "No such option"),
        (["serve", "--data"], "requires an argument"),
        (["nonsense"], "No such command"),
        (["member", "add", "n4=127.0.0.1:1"], "root secret key is needed"),
        (["member", "add", "n4"], "is not NAME=HOST:PORT"),
        (["member", "move", "n4"], "Missing argument 'HOST:PORT'"),
        (["member", "list", "--admin", "127.0.0.1:1"], "no answer from the admin listener"),
        (["scrub", "--admin", "127.0.0.1:1"], "no answer from the admin listener"),
        (["scrub", "--now", "--data", "/nonexistent"], "cannot be read"),
        (["verify", "/nonexistent"], "no such directory"),
        (["verify", "/usr"], "is not a data directory"),
        (["rejoin", "/nonexistent", "--yes"], "cannot be used"),
        (["recover", "/nonexistent", "--only", "n1"], "cannot be used"),
        (["recover", "/nonexistent"], "Missing option '--only'"),
        (["serve", "--data", "x", "--name", "n4", "--join", "a"], "expected HOST:PORT"),
        (["status", "--admin", "127.0.0.1:1"], "no answer from the admin listener"),
        (["status", "--admin", "nonsense"], "expected HOST:PORT"),
        (["status", "--admin", "a..b:1"], "expected HOST:PORT"),
        (["key", "list", "--data", "/nonexistent"], "cannot be read"),
        (["key", "create", "--bucket", "My_Bucket"], "no bucket can have the name"),
        (["key", "list"], "root secret key is needed"),
        (["demo", "--nodes", "0"], "not in the range"),
    ],
)
def test_errors_are_one_line(arguments: list[str], expected: str) -> None:
    """Usage errors and run-time errors both give one line and a nonzero exit code."""
    _assert_one_line(_sos(arguments), expected)


def test_a_bad_node_configuration_writes_nothing(tmp_path: Path) -> None:
    """The seed list does not name the node."""
    data = tmp_path / "data"
    seeds = "n2=127.0.0.1:10000,n3=127.0.0.1:10010"
    done = _sos(
        ["serve", "--data", str(data), "--name", "n1", "--seeds", seeds],
        SOS_CLUSTER_KEY="0123456789abcdef",
    )
    _assert_one_line(done, "does not name this node")
    assert not data.exists()


def test_a_port_in_use_is_named(tmp_path: Path) -> None:
    """The conflict is detected even if the other listener uses SO_REUSEPORT."""
    with socket.socket() as taken:
        taken.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        data = tmp_path / "data"
        done = _sos(["serve", "--data", str(data), "--name", "n1", "--s3", address])
        _assert_one_line(done, address, "--s3")
        assert not data.exists()


def test_an_unusable_directory_is_named(tmp_path: Path) -> None:
    """A file blocks the path, because root could write to any directory."""
    blocker = tmp_path / "file"
    blocker.write_text("")
    s3, admin, listen = (f"127.0.0.1:{port}" for port in free_ports(3, in_a_row=2))
    ports = ["--s3", s3, "--admin", admin, "--listen", listen]
    done = _sos(["serve", "--data", str(blocker / "x"), "--name", "n1", *ports])
    _assert_one_line(done, "cannot be made")


def test_config_check_shows_no_secret() -> None:
    """The effective configuration is printed without secrets."""
    done = _sos(
        ["config", "check", "--data", "/tmp/x", "--name", "n1"],
        SOS_ROOT_ACCESS_KEY="admin",
        SOS_ROOT_SECRET_KEY="verysecretvalue",
    )
    assert done.returncode == 0
    assert "verysecretvalue" not in done.stdout
    assert 'name = "n1"' in done.stdout


def test_presigned_urls_are_signed_as_amazon_does() -> None:
    """The URLs in the demo's curl examples have the same signature as botocore's."""
    from botocore.auth import S3SigV4QueryAuth
    from botocore.awsrequest import AWSRequest
    from botocore.credentials import Credentials

    def parts(url: str) -> dict[str, str]:
        return dict(pair.split("=", 1) for pair in url.partition("?")[2].split("&"))

    for _ in range(3):  # Both signatures must be made in the same second.
        address = Address(host="127.0.0.1", port=9000)
        url = presign(
            "GET",
            address,
            "/demo/hello.txt",
            access_key="AK",
            secret_key="SK",
            region="us-east-1",
            expires_s=60,
        )
        ours = parts(url)
        request = AWSRequest(method="GET", url="http://127.0.0.1:9000/demo/hello.txt")
        signer = S3SigV4QueryAuth(Credentials("AK", "SK"), "s3", "us-east-1", expires=60)
        signer.add_auth(request)
        theirs = parts(request.url)
        if ours["X-Amz-Date"] == theirs["X-Amz-Date"]:
            break
    assert ours == theirs


@pytest.mark.parametrize("arguments", [[], ["key"], ["config"]])
def test_a_command_without_its_subcommand_shows_its_help(arguments: list[str]) -> None:
    """The output equals that of `--help`, but the exit code is nonzero."""
    done = _sos(arguments)
    asked = _sos([*arguments, "--help"])
    assert done.returncode == 2
    assert done.stdout == ""
    assert done.stderr == asked.stdout
    assert asked.returncode == 0
    assert len(done.stderr.splitlines()) > 5


def test_damage_and_epoch_errors_name_the_next_step(tmp_path: Path) -> None:
    """Each message names the next step, and a directory that is not a node's stays untouched."""
    _assert_one_line(_sos(["rejoin", str(tmp_path), "--yes"]), "is not a data directory")
    _assert_one_line(_sos(["recover", str(tmp_path), "--only", "n1"]), "is not a data directory")
    _assert_one_line(_sos(["rejoin", str(tmp_path)]), "is not a data directory")
    node = tmp_path / "node"
    node.mkdir()
    (node / "lock").touch()
    asked = _sos(["rejoin", str(node)])
    assert (asked.returncode, asked.stderr.count("\n")) == (2, 1)
    assert "no input to confirm with, so nothing was changed: --yes" in asked.stderr
    assert [path.name for path in tmp_path.rglob("*")] == ["node", "lock"]
    (tmp_path / "root-keys").write_bytes(b"\xff=\n")
    _assert_one_line(_sos(["key", "list", "--data", str(tmp_path)]), "names no SOS_ROOT_SECRET_KEY")
    assert LOST_DIRECTORY_ADVICE in REJOIN_ADVICE
    assert REJOIN_ADVICE in str(damaged("/data/journal", "why"))
    for code in (RefusalCode.NEW_EPOCH, RefusalCode.OLD_EPOCH):
        assert "sos rejoin" in Refusal(code=code).text


def test_scrub_mentions_rebuilding_nodes_before_advising_deletion() -> None:
    """A rebuilding node is briefly not a member, and its replicas are not counted then."""
    row = {"name": "n1", "requests": ["r"], "is_done": True, "damaged_blobs": 4}
    (problem,) = scrub_problems([row], "r")
    assert "went down while it was rebuilding" in problem.partition("delete them")[0]


def test_status_of_an_unformed_node_says_once_that_it_waits(
    capsys: pytest.CaptureFixture[str],
) -> None:
    """Before formation, `sos status` prints one unwrapped line for each obstacle."""
    line = "waiting for n2 at 127.0.0.1:10010: " + "no answer yet " * 20
    show(waiting_status(node="n1@0", waiting=(line.strip(),), is_damaged=False))
    assert capsys.readouterr().out.splitlines() == [
        "unavailable",
        "n1: the cluster is not formed yet",
        f"  {line.strip()}",
    ]


def test_status_of_a_damaged_node_does_not_mention_formation(
    capsys: pytest.CaptureFixture[str],
) -> None:
    """The cluster is formed, and only this node is out of service."""
    show(waiting_status(node="n1@0", waiting=("its data directory is damaged",), is_damaged=True))
    assert capsys.readouterr().out.splitlines() == [
        "unavailable",
        "n1: this node takes no part",
        "  its data directory is damaged",
    ]


def test_status_shows_a_running_resync(capsys: pytest.CaptureFixture[str]) -> None:
    """`sos status` shows the progress, rate and remaining time of a resync."""
    now = {"blobs_done": 3, "blobs_total": 8, "bytes_done": 3 << 20, "bytes_total": 8 << 20}
    row = {
        "name": "n3",
        "address": "a:1",
        "s3": "a:2",
        "reachable": True,
        "voter": True,
        "applied_index": 7,
        "in_sync": False,
        "blobs_owed": 5,
        "eta_s": 2.0,
        "resync": {**now, "bytes_s": 5 << 19},
    }
    body = {"cluster_id": "c", "node": "n1@1", "leader": "n1@1", "term": 1, "ready": True}
    show({**body, "commit_index": 7, "applied_index": 7, "members": [row]})
    expected = "n3 is catching up: 3.0 MiB of 8.0 MiB at 2.5 MiB/s, about 2 s left"
    assert expected in capsys.readouterr().out.splitlines()


def test_small_terminal_shows_the_worst_problem_first() -> None:
    """On 80 columns, `sos status --watch` wraps no address and puts advice above the table."""
    row = {
        "reachable": False,
        "voter": True,
        "applied_index": 7,
        "in_sync": False,
        "blobs_owed": None,
        "eta_s": None,
    }
    rows = [
        {
            **row,
            "name": name,
            "address": "[fd00::1]:3210",
            "s3": "10.0.0.1:9000",
            "version": version,
        }
        for name, version in (("n1", "1.0"), ("n2", "1.1"))
    ]
    body = {
        "cluster_id": "c",
        "node": "n1@1",
        "leader": None,
        "term": 1,
        "ready": False,
        "commit_index": 7,
        "applied_index": 7,
    }

    parts = render({**body, "members": rows, "quorum_impossible": ["n2"]}, is_narrow=True)

    lines = click.unstyle(lay_out(parts, 80)).splitlines()
    advice = next(at for at, line in enumerate(lines) if "no majority is possible" in line)
    assert advice < next(at for at, line in enumerate(lines) if "[fd00::1]:3210" in line)
    assert "version 1.0: n1; version 1.1: n2" in lines


def test_status_never_prints_none(capsys: pytest.CaptureFixture[str]) -> None:
    """An unknown leader or an unreachable member must not be shown as Python's None."""
    row = {
        "name": "n2",
        "address": "a:1",
        "s3": "a:2",
        "reachable": False,
        "voter": True,
        "applied_index": None,
        "in_sync": False,
        "blobs_owed": None,
        "eta_s": None,
    }
    body = {"cluster_id": "c", "node": "n1@1", "leader": None, "term": 1, "ready": False}
    show({**body, "commit_index": 7, "applied_index": 7, "members": [row]})

    output = capsys.readouterr().out
    assert "leader none" in output
    assert "None" not in output


# --- progress -------------------------------------------------------------------------------------
class _Admin:
    """A fake admin server that responds with each of ``answers`` in turn, then repeats the last.

    A POST also consumes an answer, and is authenticated with the secret "secret".
    """

    def __init__(self, name: str, answers: list[dict[str, Any]], why: str | None = None) -> None:
        self.name = name
        self.busy_s = 0.0  # The delay before each response.
        self._why = why
        outer = self
        self.answers = answers

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self._send(b'{"challenge": "c"}' if self.path == CHALLENGE_PATH else outer.next())

            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"]))
                nonce = self.headers["x-sos-nonce"]
                proof = RequestSignature.of(
                    "secret", challenge="c", nonce=nonce, method="POST", path=self.path, body=body
                )
                self._send(proof.seal(outer.next()))

            def _send(self, data: bytes) -> None:
                threading.Event().wait(outer.busy_s)
                with suppress(ConnectionError):  # The client has timed out.
                    self.send_response(200)
                    self.send_header("Content-Length", str(len(data)))
                    self.end_headers()
                    self.wfile.write(data)

            def log_message(self, *_: object) -> None:
                return

        self.server = HTTPServer(("127.0.0.1", 0), Handler)
        self.admin = Address(host="127.0.0.1", port=self.server.server_port)
        self._thread = threading.Thread(target=self.server.serve_forever, args=(0.01,))
        self._thread.start()

    def next(self) -> bytes:
        answer = self.answers.pop(0) if len(self.answers) > 1 else self.answers[0]
        return json.dumps(answer).encode()

    def ended(self) -> str | None:
        return self._why

    def close(self) -> None:
        self.server.shutdown()
        self._thread.join()
        self.server.server_close()


def _followed(answers: list[dict[str, Any]], *, busy_s: float = 0.0) -> list[dict[str, Any]]:
    """The final rows of scrub "r", followed at a node that gives these responses."""
    admin = _Admin("n1", answers)
    admin.busy_s = busy_s
    try:
        return follow_scrub(Console(file=io.StringIO()), admin.admin, "r", "secret")
    finally:
        admin.close()


def test_a_scrub_is_followed_over_a_restart_of_the_node_that_is_asked(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The restarted node first reports no cluster, and then no progress of its peers."""
    monkeypatch.setattr("sos.cli.operations.scrub.POLL_INTERVAL_S", 0.0)
    done = {"name": "n2", "age_s": 0.0, "requests": ["r"], "is_done": True}
    assert _followed(
        [{"nodes": rows} for rows in ([], [{"name": "n2", "age_s": None}], [done])]
    ) == [done]


def test_a_member_that_restarted_is_scrubbed_after_a_reminder(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("sos.cli.operations.scrub.RESEND_AFTER_S", -1.0)
    monkeypatch.setattr("sos.cli.operations.scrub.SILENT_S_MAX", 0.0)
    anew = {"name": "n2", "age_s": 0.0, "requests": [], "is_done": True}
    done = anew | {"requests": ["r"]}
    rows = _followed([{"nodes": [anew]}, {"request": "r"}, {"nodes": [done]}])

    assert len(rows) == 1
    assert scrub_problems(rows, "r") == []


def test_a_scrub_is_followed_at_a_node_that_answers_slowly(monkeypatch: pytest.MonkeyPatch) -> None:
    """The scrub itself may slow the node down, which must not count as an outage."""
    monkeypatch.setattr("sos.cli.operations.scrub.POLL_INTERVAL_S", 0.0)
    monkeypatch.setattr("sos.cli.operations.scrub.QUIET_S", 0.01)
    monkeypatch.setattr("sos.cli.operations.scrub.UNREACHABLE_S_MAX", 2.0)
    done = {"name": "n1", "age_s": 0.0, "requests": ["r"], "is_done": True}
    assert _followed([{"nodes": [done]}], busy_s=0.1) == [done]


def test_a_scrub_whose_node_is_gone_says_how_to_follow_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """This happens if the node is removed during the scrub."""
    monkeypatch.setattr("sos.cli.operations.scrub.UNREACHABLE_S_MAX", 0.0)
    admin = _Admin("n1", [])
    admin.close()

    with pytest.raises(CommandFailed, match=r"no answer .* go on: `sos scrub --admin"):
        follow_scrub(Console(file=io.StringIO()), admin.admin, "r", "secret")


def test_scrub_reports_a_member_that_left_with_a_damaged_catalog(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """That member is in no list until it is readmitted, but the command must still report it."""
    monkeypatch.setattr("sos.cli.operations.scrub.POLL_INTERVAL_S", 0.0)
    done = {"name": "n1", "age_s": 0.0, "requests": ["r"], "is_done": True}
    begun = done | {"name": "n2", "is_done": False}
    rows = _followed([{"nodes": [done, begun]}, {"nodes": [done]}])

    (problem,) = scrub_problems(rows, "r")
    assert problem.startswith("n2: not scrubbed")


def test_scrub_of_a_new_incarnation_does_not_count_for_the_old_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The new incarnation scrubs an empty directory, which proves nothing about the old one."""
    monkeypatch.setattr("sos.cli.operations.scrub.POLL_INTERVAL_S", 0.0)
    begun = {"name": "n2", "node": "n2@1", "age_s": 0.0, "requests": ["r"], "is_done": False}
    rows = _followed([{"nodes": [begun]}, {"nodes": [begun | {"node": "n2@2", "is_done": True}]}])

    (problem,) = scrub_problems(rows, "r")
    assert problem.startswith("n2: not scrubbed")


def test_scrub_ignores_a_long_replaced_incarnation(monkeypatch: pytest.MonkeyPatch) -> None:
    """A node that lost its disk first reports the founding member list."""
    monkeypatch.setattr("sos.cli.operations.scrub.POLL_INTERVAL_S", 0.0)
    begun = {"name": "n2", "node": "n2@2", "age_s": 0.0, "requests": ["r"], "is_done": False}
    first, done = {"name": "n2", "node": "n2@1", "age_s": None}, begun | {"is_done": True}
    assert _followed([{"nodes": [row]} for row in (begun, first, done)]) == [done]


def test_scrub_excuses_a_removed_member(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A removed member is excused, but not by the removal of another incarnation of its name."""
    monkeypatch.setattr("sos.cli.operations.scrub.POLL_INTERVAL_S", 0.0)
    done = {"name": "n1", "node": "n1@1", "age_s": 0.0, "requests": ["r"], "is_done": True}
    begun = [done | {"name": name, "node": f"{name}@1", "is_done": False} for name in ("n2", "n3")]
    after = {"nodes": [done], "taken_out": ["n2@0", "n3@1"]}
    rows = _followed([{"nodes": [done, *begun]}, after])

    (problem,) = scrub_problems(rows, "r")
    assert problem.startswith("n2: not scrubbed")


def _body(**changes: object) -> dict[str, Any]:
    return {"ready": False, "cluster_id": "c", "leader": "n1@0", **changes}


def test_a_live_line_leaves_the_cursor_visible(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nothing would restore the cursor after SIGTERM or Ctrl-Z."""
    monkeypatch.setenv("TERM", "xterm")
    screen = io.StringIO()
    with LiveLine(Console(file=screen, force_terminal=True)):
        shown = screen.getvalue()
    assert shown.rfind("\x1b[?25h") >= shown.rfind("\x1b[?25l")


def test_progress_names_the_waiting_node_and_the_reason() -> None:
    """`sos demo` shows which node it waits for, and the last message of a dead node."""
    waits = _body(cluster_id=None, waiting=["waiting for n2 at a:1: no answer yet"])
    cases = [
        (_Admin("n1", [waits]), "waiting for n2 at a:1: no answer yet"),
        (_Admin("n1", [_body(leader=None)]), "waiting for a leader"),
        (_Admin("n1", [_body()]), "catching up (leader: n1)"),
        (_Admin("n1", [_body()], "ended with 2: sos: no"), "ended with 2: sos: no"),
        (_Admin("n1", [_body(ready=True)]), READY),
    ]
    for admin, expected in cases:
        assert node_state(admin.admin, admin.ended) == expected
        admin.close()
    assert node_state(cases[0][0].admin, lambda: None) == "starting"


def test_progress_ends_with_the_last_node_or_at_the_deadline() -> None:
    """Without a terminal the output is plain lines. The timeout names what was waited for."""
    output = StringIO()
    progress = StartupProgress(Console(file=output, soft_wrap=True))
    ready, late = _Admin("n1", [_body(ready=True)]), _Admin("n2", [_body(leader=None)])
    try:
        with pytest.raises(StartRefused, match=r"not ready within 1 s: n2 waiting for a leader"):
            progress.wait_ready([ready, late], 1.0)
        assert "n2 waiting for a leader" in output.getvalue()
        assert "n1 " not in output.getvalue()
        late.answers.append(_body(ready=True))
        progress.wait_ready([ready, late], 20.0)
    finally:
        ready.close()
        late.close()


def test_an_unusable_certificate_starts_nothing(tmp_path: Path) -> None:
    """The error is one line, printed before any process or file of the node exists."""
    data, certificate = tmp_path / "data", tmp_path / "cert.pem"
    certificate.write_text("no certificate\n")
    tls = ["--s3-tls-cert", str(certificate), "--s3-tls-key", str(certificate)]
    _assert_one_line(
        _sos(["serve", "--data", str(data), "--name", "n1", *tls]), "cannot use the certificate"
    )
    assert not data.exists()

"""Tests the output, report files, exit codes and cleanup of the `sos prove` command."""

import asyncio
import fcntl
import json
import os
import pty
import signal
import subprocess
import sys
import termios
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from types import MappingProxyType

import click
import pytest

from sos.cli.trials.prove import prove
from sos.tools.checkers.prove.run import Report, Run
from tests.support.prove import faulty_stores, inconsistent_stores
from tests.support.prove.memory_store import (
    Handler,
    MemoryStore,
    Request,
    Response,
    Server,
    refusal,
)
from tests.support.unreached import Unreached

_DEADLINE_S = 60.0
MINUTES = os.environ.get("SOS_PROVE_MINUTES", "0.15")


@contextmanager
def _served(handler: Handler) -> Iterator[str]:
    """Serve ``handler`` in a thread and yield its URL."""
    loop = asyncio.new_event_loop()
    server = Server(handler)
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        asyncio.run_coroutine_threadsafe(server.__aenter__(), loop).result()
        yield server.url
    finally:
        asyncio.run_coroutine_threadsafe(server.__aexit__(None, None, None), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


def _start(
    *arguments: str, environment: Mapping[str, str] = MappingProxyType({})
) -> subprocess.Popen[str]:
    inherited = {k: v for k, v in os.environ.items() if not k.startswith("AWS_")}
    keys = {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b"}
    return subprocess.Popen(
        [sys.executable, "-m", "sos", "prove", *arguments],
        stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
        env={**inherited, **keys, **environment},
    )  # fmt: skip


def test_violation_is_reported_as_text_json_and_html(tmp_path: Path) -> None:
    """The exit code is 1, the history appears on the terminal, in JSON and in a self-contained
    page, and the bucket is removed.
    """
    store = MemoryStore()
    page, document = tmp_path / "report.html", tmp_path / "report.json"

    with _served(inconsistent_stores.DropsIfNoneMatch(store)) as url:
        process = _start(url, "--first", "--html", str(page), "--json", str(document))
        output, errors = process.communicate(timeout=_DEADLINE_S)

    assert process.returncode == 1, errors
    assert "Consistency violated: If-None-Match: * was not respected" in output
    assert "Expected: 412" in output
    report = json.loads(document.read_text())
    assert report["verdict"] == "violated"
    (broken,) = [row for row in report["properties"] if row["verdict"] == "violated"]
    assert broken["property"] == "if-none-match"
    assert sum(row["is_wrong"] for row in broken["history"]) == 1
    html = page.read_text()
    assert html.count("<svg") == 1
    assert "src=" not in html
    assert "href=" not in html
    assert store.buckets == {}


def test_a_report_that_cannot_be_written_changes_no_verdict() -> None:
    """The disk is full when the report is written."""
    with _served(inconsistent_stores.DropsIfNoneMatch(MemoryStore())) as url:
        process = _start(url, "--first", "--json", "/dev/full")
        output, errors = process.communicate(timeout=_DEADLINE_S)

    assert process.returncode == 1, errors
    assert "/dev/full cannot be written: No space left on device" in output


def test_closed_stdout_does_not_change_the_exit_code(tmp_path: Path) -> None:
    """With `| head -1`, the exit code still follows the verdict, because 1 means a violation."""
    document = tmp_path / "report.json"

    with _served(MemoryStore()) as url:
        process = _start(url, "--minutes", "0.05", "--json", str(document))
        assert process.stdout is not None
        assert process.stderr is not None
        process.stdout.close()
        with process.stderr as stderr:
            errors = stderr.read()
        code = process.wait(timeout=_DEADLINE_S)

    report = json.loads(document.read_text())
    assert (code, errors) == ({"held": 0, "inconclusive": 2}[report["verdict"]], "")


def test_keys_from_flags_ignore_the_session_token_variable() -> None:
    """AWS_SESSION_TOKEN applies only to the keys in the environment."""
    tokens = set()

    async def answer(request: Request) -> Response:
        tokens.add(request.headers.get("x-amz-security-token"))
        return refusal(403, "AccessDenied")

    with _served(answer) as url:
        for arguments in ([], ["--access-key", "c", "--secret-key", "d"]):
            process = _start(url, *arguments, environment={"AWS_SESSION_TOKEN": "old"})
            process.communicate(timeout=_DEADLINE_S)
            assert tokens == ({None} if arguments else {"old"})
            tokens.clear()


def _take_the_terminal() -> None:
    signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests may run under `nohup`
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)


def test_closed_terminal_ends_the_run_cleanly(tmp_path: Path) -> None:
    """As with Ctrl-C, the history so far is checked, the exit code is 130, and the data is
    removed.
    """
    store, document = MemoryStore(), tmp_path / "report.json"
    ours, theirs = pty.openpty()
    inherited = {k: v for k, v in os.environ.items() if not k.startswith("AWS_")}

    with _served(store) as url:
        process = subprocess.Popen(
            [*(sys.executable, "-m", "sos", "prove", url, "--json", str(document))],
            stdin=theirs, stdout=theirs, stderr=theirs, start_new_session=True,
            env={**inherited, "AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b"},
            preexec_fn=_take_the_terminal,
        )  # fmt: skip
        os.close(theirs)
        shown = b""
        while b"asking" not in shown:
            shown += os.read(ours, 4096)
        os.close(ours)
        code = process.wait(timeout=_DEADLINE_S)

    assert code == 130
    assert json.loads(document.read_text())["operations"] > 0
    assert store.buckets == {}


def test_interrupt_reports_and_cleans_up() -> None:
    """After Ctrl-C, the command reports on the history so far and removes its data."""
    store = MemoryStore()

    with _served(store) as url:
        process = _start(url)
        assert process.stdout is not None
        while "asking" not in process.stdout.readline():
            pass
        process.send_signal(signal.SIGINT)
        output, errors = process.communicate(timeout=_DEADLINE_S)

    assert process.returncode == 130, errors
    assert "No violation was found" in output
    assert "Traceback" not in errors
    assert store.buckets == {}


def test_third_interrupt_exits_immediately() -> None:
    """Even if the store hangs, the command exits with 130 and reports what it left behind."""
    store, silence = MemoryStore(), threading.Event()

    async def answer(request: Request) -> Response:
        while silence.is_set():  # noqa: ASYNC110 - set by another thread
            await asyncio.sleep(0.05)
        return await store(request)

    with _served(answer) as url:
        process = _start(url)
        assert process.stdout is not None
        while "asking" not in process.stdout.readline():
            pass
        silence.set()
        for expected in ("ending", "removing", ""):
            process.send_signal(signal.SIGINT)
            while expected not in process.stdout.readline():
                pass
        _, errors = process.communicate(timeout=5)
        silence.clear()

    (bucket,) = store.buckets
    assert process.returncode == 130
    note = f"bucket {bucket} could not be removed: remove it manually"
    assert errors == f"sos: ended before the verdict; {note}\n"


@pytest.mark.timeout(240)
@pytest.mark.long
def test_local_run_injects_faults_and_cleans_up(tmp_path: Path) -> None:
    """With `--local`, each fault takes effect, nothing is violated, and nothing is left behind."""
    document = tmp_path / "report.json"

    process = _start(
        *("--local", "--minutes", "0.05", "--fault", "kill", "--fault", "full-disk"),
        *("--json", str(document)),
        environment={"TMPDIR": str(tmp_path)},
    )
    _, errors = process.communicate(timeout=200)

    report = json.loads(document.read_text())
    assert process.returncode in (0, 2), errors  # 2: the run is too short to check everything
    assert report["faults"]["kill"] >= 1
    assert report["faults"].get("full-disk", 0) >= 1 or "full-disk skipped" in str(report["limits"])
    assert not [row for row in report["properties"] if row["verdict"] == "violated"]
    assert {row["verdict"] for row in report["extensions"]} <= {"held", "inconclusive"}
    assert list(tmp_path.iterdir()) == [document]


@pytest.mark.timeout(300)
def test_partitioned_nodes_stay_consistent(tmp_path: Path) -> None:
    """P1, P2, P8, P24, P25: checked from the client side only.

    ``scripts/mutants.py --layer prove`` injects bugs that this test must detect.
    """
    document = tmp_path / "report.json"

    process = _start(
        *("--local", "--minutes", MINUTES, "--fault", "cut-off", "--first"),
        *("--json", str(document)),
        environment={"TMPDIR": str(tmp_path)},
    )
    _, errors = process.communicate(timeout=280)

    report = json.loads(document.read_text())
    violated = [row["property"] for row in report["properties"] if row["verdict"] == "violated"]
    assert not violated, errors
    assert not [row for row in report["extensions"] if row["verdict"] == "violated"]
    if not report["faults"].get("cut-off"):
        raise Unreached(f"nothing was cut off\n{errors}")


def test_internal_error_is_not_reported_as_a_violation(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """An internal error prints one line and does not use the exit code of a violation."""

    async def run(_: Run) -> Report:
        raise ValueError("no such thing")

    monkeypatch.setattr(Run, "run", run)

    with pytest.raises(SystemExit) as caught:
        prove.main(["http://x", "--access-key", "a", "--secret-key", "b"], standalone_mode=False)

    assert caught.value.code == 2
    assert "ValueError: no such thing" in capsys.readouterr().err


def test_non_empty_bucket_is_rejected(tmp_path: Path) -> None:
    """A non-empty `--bucket` is rejected in one line, and the previous report is overwritten."""
    store = MemoryStore()
    store.put("precious", "a", b"data")
    document = tmp_path / "report.json"
    document.write_text('{"verdict": "held"}')

    with _served(store) as url:
        process = _start(url, "--bucket", "precious", "--json", str(document))
        _, errors = process.communicate(timeout=_DEADLINE_S)

    assert process.returncode == 2
    assert errors == "sos: bucket precious is not empty: the check needs an empty bucket\n"
    assert list(store.buckets["precious"]) == ["a"]
    report = json.loads(document.read_text())
    assert report["verdict"] == "inconclusive"
    assert "not empty" in report["properties"][0]["reason"]


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ([], "give the endpoints of one store, or --local"),
        (["http://x", "--fault", "kill"], "--fault goes with --local"),
        (["ftp://x"], "'ftp://x' is not an endpoint"),
        (["http://x/bucket"], "an endpoint must not have a path"),
        (["http://a..b"], "invalid host name"),
        (["http://x", "--ca", __file__], "no certificates there"),
        (["http://x", "--json", "/nonexistent/x.json"], "x.json cannot be written: No such file"),
    ],
)
def test_usage_errors_are_reported(arguments: list[str], expected: str) -> None:
    """Usage errors are reported before any request is sent."""
    with pytest.raises(click.UsageError, match=expected):
        prove.main([*arguments, "--access-key", "a", "--secret-key", "b"], standalone_mode=False)


def test_errors_of_each_endpoint_are_reported() -> None:
    """The errors are listed even if the other endpoint's responses suffice for every verdict."""
    store = MemoryStore()

    with _served(store) as good, _served(faulty_stores.rejects_conditions(store)) as bad:
        output, _ = _start(good, bad, "--minutes", "0.05").communicate(timeout=_DEADLINE_S)

    assert f"Not served by {bad}: 501 NotImplemented" in output


def test_rate_must_be_finite() -> None:
    """ "nan" would pass a range check, because every comparison with it is false."""
    _, errors = _start("http://127.0.0.1:1", "--rate", "nan").communicate(timeout=_DEADLINE_S)

    assert "finite numbers" in errors

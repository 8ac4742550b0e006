"""The output and exit codes of `sos member`, against scripted responses."""

import time
from collections.abc import Callable, Iterator
from typing import Any

import click
import pytest
from click.testing import CliRunner, Result

from sos.admin.client import AdminResponse, AdminUnreachable, WaitingForDiskSpace, attempt
from sos.cli.operations import member as module
from sos.cli.operations.member import member
from sos.cli.operations.status import fetch, show
from sos.cluster.reporting.status import waiting_status

Step = AdminResponse | BaseException


def _answer(state: str, status: int = 200, **more: Any) -> AdminResponse:
    return AdminResponse(status=status, body={"state": state, "reason": "", **more})


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch) -> Callable[..., Result]:
    """Run `sos member` against a list of responses, on a clock that only sleeping advances."""
    clock = [0.0]
    monkeypatch.setattr(time, "monotonic", lambda: clock[0])

    def sleep(seconds: float) -> None:
        clock[0] += seconds

    monkeypatch.setattr(time, "sleep", sleep)
    monkeypatch.setenv("SOS_ROOT_SECRET_KEY", "secret-of-the-root")

    def run(steps: Iterator[Step] | list[Step], *arguments: str) -> Result:
        given = iter(steps)

        def respond(*_: object, **__: object) -> AdminResponse:
            step = next(given)
            if isinstance(step, BaseException):
                raise step
            return step

        monkeypatch.setattr(module, attempt.__name__, respond)
        return CliRunner().invoke(member, arguments)

    return run


def test_change_is_polled_until_it_is_done(run: Callable[..., Result]) -> None:
    """Progress and the remaining time are shown even without a terminal."""
    copying = _answer("working", step="n4 gets the blobs", progress={"blobs owed": 7}, eta_s=3.0)
    done = run(
        [copying, copying, copying, _answer("done", reason="n4 is a member")],
        *("add", "n4=10.0.0.4:7000"),
    )
    assert (done.exit_code, done.stdout) == (0, "done: n4 is a member\n")
    assert "n4 gets the blobs (blobs left 7), 3 s to go" in done.stderr


def test_completed_change_reports_already(run: Callable[..., Result]) -> None:
    """Repeating a change that is done succeeds and says so."""
    done = run([_answer("already", reason="n4 is a member")], "add", "n4=10.0.0.4:7000")
    assert (done.exit_code, done.stdout) == (0, "already: n4 is a member\n")


@pytest.mark.parametrize(
    ("answer", "code"),
    [
        (_answer("refused", reason="n9 is unknown"), 1),
        (AdminResponse(status=400, body={"error": "n9 is unknown"}), 2),
        (AdminResponse(status=403, body={"error": "n9 is unknown"}), 1),
    ],
)
def test_refusal_prints_its_reason_and_fails(
    run: Callable[..., Result], answer: AdminResponse, code: int
) -> None:
    done = run([answer], "remove", "n9")
    assert (done.exit_code, done.stdout) == (code, "")
    assert "n9 is unknown" in done.stderr


def test_briefly_unreachable_node_is_retried(run: Callable[..., Result]) -> None:
    """The contacted node may restart, lose its leader, or be the member that is removed."""
    away: list[Step] = [AdminUnreachable("away")] * 20
    silent = AdminResponse(status=503, body={"error": "no leader"})
    done = run(
        [_answer("working", step="x"), *away, silent, _answer("done", reason="gone")],
        "remove",
        "n3",
    )
    assert (done.exit_code, done.stdout) == (0, "done: gone\n")
    lost = run([_answer("working", step="x"), *away * 3], "remove", "n3")
    assert lost.exit_code == 1
    assert "ask another node with --admin" in lost.stderr
    never = run(away, "remove", "n3")
    assert never.exit_code == 1


def test_error_says_why_the_node_is_unavailable(run: Callable[..., Result]) -> None:
    """The message of a node that waits for disk space reaches the operator."""
    ended = run([WaitingForDiskSpace("n1 has stopped and waits for room")], "remove", "n3")
    assert (ended.exit_code, ended.stdout) == (1, "")
    assert "n1 has stopped and waits for room; ask another node" in ended.stderr


def test_wait_for_a_majority_is_bounded(run: Callable[..., Result]) -> None:
    """The command waits for an election, but a script must not hang on a lost majority."""
    silent = _answer("unknown", reason="no majority answers")
    done = run([*[silent] * 60, _answer("done", reason="gone")], "remove", "n3")
    assert done.exit_code == 0
    lost = run([silent] * 200, "remove", "n3")
    assert (lost.exit_code, lost.stdout) == (1, "")
    assert "no majority answers; given up after 60 s" in lost.stderr


@pytest.mark.parametrize(("flags", "code"), [((), 1), (("--wait", "60"), 0)])
def test_change_that_needs_an_operator_times_out(
    run: Callable[..., Result], flags: tuple[str, ...], code: int
) -> None:
    """An address at which no node answers fails the command, unless --wait allows more time."""
    absent = _answer("working", step="n4: connection refused", needs_person=True)
    steps: list[Step] = [*[absent] * 60, _answer("done", reason="n4 is a member")]

    done = run(steps, "add", "n4=10.0.0.4:7000", *flags)

    assert done.exit_code == code
    assert ("n4: connection refused; given up after 15 s" in done.stderr) is bool(code)


@pytest.mark.parametrize(("wait_s", "code"), [("5", 1), ("100", 0)])
def test_wait_applies_to_a_node_without_a_cluster(
    run: Callable[..., Result], wait_s: str, code: int
) -> None:
    """The operator has contacted the joining node instead of a member."""
    lone = AdminResponse(status=503, body={"error": "no cluster", "needs_person": True})
    steps: list[Step] = [*[lone] * 160, _answer("done", reason="n4 is a member")]

    done = run(steps, "add", "n4=10.0.0.4:7000", "--wait", wait_s)

    assert done.exit_code == code
    assert ("no cluster; given up after 5 s" in done.stderr) is bool(code)


def test_progress_resets_the_wait(run: Callable[..., Result]) -> None:
    """Short outages during a long resync do not add up to the --wait limit."""
    absent = _answer("working", step="waiting for n4", needs_person=True)
    steps: list[Step] = [*[absent] * 20, _answer("working", step="n4 gets the blobs")]

    done = run([*steps * 5, _answer("done")], "replace", "n3", "n4=10.0.0.4:7000")

    assert done.exit_code == 0


def test_list_fails_on_a_node_without_a_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    """An empty table and exit code 0 would look like a cluster without members."""
    status = waiting_status(node="n4@1", waiting=("waiting for n1",), is_damaged=False)
    monkeypatch.setattr(module, fetch.__name__, lambda _: status)

    done = CliRunner().invoke(member, ["list"])

    assert (done.exit_code, done.stdout) == (1, "")
    assert "waiting for n1" in done.stderr


def test_list_fails_on_a_joining_node(monkeypatch: pytest.MonkeyPatch) -> None:
    """The node knows its cluster id, but has not received the member list."""
    status = waiting_status(node="n4@1", waiting=(), is_damaged=False) | {"cluster_id": "00"}
    monkeypatch.setattr(module, fetch.__name__, lambda _: status)

    done = CliRunner().invoke(member, ["list"])

    assert (done.exit_code, done.stdout) == (1, "")
    assert "is not a member yet" in done.stderr


@pytest.mark.parametrize(
    ("address", "s3", "shown"),
    [
        ("one:7000", "0.0.0.0:9000", "one:9000"),
        ("[fd00::1]:7000", "[::]:9000", "[fd00::1]:9000"),
        ("one:7000", "127.0.0.1:9000", "127.0.0.1:9000"),
    ],
)
def test_wildcard_s3_address_is_shown_with_the_member_host(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    address: str,
    s3: str,
    shown: str,
) -> None:
    """This holds for `sos status` and for `sos member list`."""
    row = {"name": "n1", "address": address, "s3": s3} | dict.fromkeys(
        ("reachable", "voter", "in_sync"), True
    )
    unknown = dict.fromkeys(("blobs_owed", "eta_s", "applied_index"))
    status = waiting_status(node="n1@1", waiting=(), is_damaged=False)
    status |= {"cluster_id": "00", "members": [row | unknown]}
    monkeypatch.setattr(module, fetch.__name__, lambda _: status)

    show(status)

    assert shown in capsys.readouterr().out
    assert shown in CliRunner().invoke(member, ["list"]).stdout


def test_ctrl_c_explains_how_to_resume(run: Callable[..., Result]) -> None:
    done = run([_answer("working", step="x"), KeyboardInterrupt()], "remove", "n3")
    assert done.exit_code == 130
    assert "the same command goes on" in done.stderr


def test_add_without_an_address_is_a_usage_error() -> None:
    """The usage error is raised before any request is sent."""
    with pytest.raises(click.UsageError, match="is not NAME=HOST:PORT"):
        member.main(["add", "n4"], standalone_mode=False)

"""What `sos disk retire` prints, for a store whose member d1 is at /mnt/disk0."""

from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from sos.cli.operations import member, retire
from tests.support.samples.drive_status import drive_status


@pytest.fixture
def run(monkeypatch):
    refusal = Mock(state="refused", reason="d4 lags behind d1")
    monkeypatch.setattr(retire, "fetch", lambda _: drive_status({}, {}))
    monkeypatch.setattr(retire, "root_secret", lambda _: "secret")
    monkeypatch.setattr(retire, "ask", Mock())
    monkeypatch.setattr(member, "_request", lambda *_: refusal)
    words = ["/mnt/disk0", "--admin=127.0.0.1:1", "--yes"]
    return lambda *flags: CliRunner().invoke(
        retire.retire, [*words, *flags], catch_exceptions=False
    )


def test_impossible_plan_is_an_ordinary_error(run):
    done = run("--erasure=4+2")
    assert done.exit_code == 1
    assert "needs 6 drives, and 3 stay" in done.output


def test_members_are_named_by_path(run):
    assert "/mnt/disk3 lags behind /mnt/disk0" in run().output

"""A node's side of systemd's protocols. tests/deployed runs the units under systemd itself."""

import asyncio
import os
import re
import secrets
import select
import socket
import string
import struct
import subprocess
import sys
from types import SimpleNamespace

import pytest

from sos.node.supervision import systemd
from sos.status.migration import MigrationStatus, MigrationStep
from tests.support.cluster.backups import PASSPHRASE
from tests.support.cluster.drives import WAIT_S, Machine
from tests.support.cluster.generated_https import generated_https_node
from tests.support.cluster.nodes import REPOSITORY, Cluster
from tests.support.s3.conversion import Server, fill_small, keys, stopped_volume


class Notifications:
    def __init__(self, receiver):
        name = f"sos-{secrets.token_hex(8)}"
        receiver.bind(f"\0{name}")
        receiver.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        receiver.settimeout(WAIT_S)
        self._receiver = receiver
        self.variables = {"NOTIFY_SOCKET": f"@{name}"}

    def wait_ready(self, main_process):
        """Without ``NotifyAccess=all``, systemd ignores every sender but the main process."""
        text, [(_, _, credentials)], _, _ = self._receiver.recvmsg(100, 100)
        sender, _, _ = struct.unpack("3i", credentials)
        assert (text, sender) == (b"READY=1", main_process.pid)

    def take(self):
        """Return the messages that have arrived."""
        messages = []
        while not self.is_empty():
            messages.append(self._receiver.recv(1000).decode())
        return messages

    def is_empty(self):
        return not select.select([self._receiver], [], [], 0)[0]


@pytest.fixture
def notifications():
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        yield Notifications(receiver)


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path, 1)


def use_log_as_journal(machine):
    machine.log.touch()
    status = machine.log.stat()
    machine.variables["JOURNAL_STREAM"] = f"{status.st_dev}:{status.st_ino}"


@pytest.mark.parametrize("is_single_process", ["false", "true"])
def test_start_ends_when_the_node_serves(machine, notifications, is_single_process):
    machine.variables |= {"SOS_SINGLE_PROCESS": is_single_process, "SOS_BUCKETS": "photos"}
    machine.variables |= notifications.variables
    with machine.running():
        notifications.wait_ready(machine.process)
        assert machine.client().list_objects_v2(Bucket="photos")["KeyCount"] == 0


def test_start_ends_when_several_drives_serve(tmp_path, notifications):
    machine = Machine(tmp_path, 3)
    machine.variables |= notifications.variables
    with machine.running():
        notifications.wait_ready(machine.process)
        machine.client(attempts=10).create_bucket(Bucket="photos")


def test_start_ends_without_the_other_seeds(tmp_path, notifications):
    with Cluster(tmp_path, environment=notifications.variables) as cluster:
        first = cluster.nodes[0]
        cluster.start_node(first)
        notifications.wait_ready(first.process)
        assert first.admin("/readyz", timeout_s=WAIT_S)[0] == 503


def test_start_lasts_until_the_end_of_a_conversion(tmp_path, notifications):
    server = Server(tmp_path, stopped_volume(tmp_path, fill_small).drives)
    with server.paused("convert.before_finish", **notifications.variables) as (process, pause):
        assert notifications.is_empty()
        pause.unlink()
        notifications.wait_ready(process)
        assert keys(server.store.client())


def follow_migration(notifications, monkeypatch, statuses):
    """Return the messages of a core whose migration has one of ``statuses`` in each second."""
    monkeypatch.setenv("NOTIFY_SOCKET", notifications.variables["NOTIFY_SOCKET"])
    config = SimpleNamespace(is_converting=False, node=SimpleNamespace(single_process=True))
    slowdown = SimpleNamespace(disk_stretched=lambda seconds: seconds)
    remaining, messages = iter(statuses), []

    async def pass_second(_):
        messages.extend(notifications.take())

    with monkeypatch.context() as patches:
        patches.setattr(asyncio, "sleep", pass_second)
        asyncio.run(systemd.follow_start(config, slowdown, lambda: next(remaining, None)))
    return [message.split("\n") for message in messages + notifications.take()]


def test_advancing_migration_keeps_the_start_open(notifications, monkeypatch):
    statuses = [MigrationStatus(step=MigrationStep.INDEX, text=f"{done}%") for done in range(100)]

    *progress, cleared, ready = follow_migration(notifications, monkeypatch, statuses)

    assert progress == [[f"STATUS={row.text}", "EXTEND_TIMEOUT_USEC=90000000"] for row in statuses]
    assert (cleared[0], ready) == ("STATUS=", ["READY=1"])


def test_migration_that_waits_for_other_nodes_does_not_block_the_boot(notifications, monkeypatch):
    waiting = MigrationStatus(step=MigrationStep.WAITING, text="n2 runs 0.9.0")

    messages = follow_migration(notifications, monkeypatch, [waiting] * 100)

    assert [lines[0] for lines in messages] == ["STATUS=n2 runs 0.9.0", "READY=1", "STATUS="]


def test_start_that_the_core_refuses_is_an_error_and_never_ready(machine, notifications):
    with machine.running():
        machine.wait_ready(1)
    use_log_as_journal(machine)
    machine.variables |= notifications.variables | {"SOS_REGION": "eu-west-1"}
    with machine.running(exit_code=2):
        machine.process.wait(WAIT_S)
    assert notifications.is_empty()
    assert re.search("^<3>sos: --region eu-west-1", machine.log.read_text(), re.M)


@pytest.mark.parametrize(("is_journal", "prefix"), [(True, "<4>"), (False, "")])
def test_only_the_journal_gets_priorities(machine, is_journal, prefix):
    machine.variables |= {"NOTIFY_SOCKET": str(machine.directory / "gone"), "JOURNAL_STREAM": "0:0"}
    if is_journal:
        use_log_as_journal(machine)
    with machine.running():
        machine.wait_for("cannot write to NOTIFY_SOCKET")
    found = re.findall(r'^(.*){"time": \S+ "level": "(\w+)"', machine.log.read_text(), re.M)
    assert set(found) == {("", "info"), (prefix, "warning")}


def test_commands_of_the_backup_unit_find_a_node_with_https(tmp_path):
    unit = (REPOSITORY / "deploy/sos-backup.service").read_text().replace("\\\n", "")
    unit = unit.replace("/var/lib/sos", str(tmp_path / "n1"))
    unit = unit.replace("/var/backups/sos", str(tmp_path / "backups"))
    assignments = " ".join(re.findall("^Environment=(.+)", unit, re.M)).split()
    variables = dict(assignment.split("=") for assignment in assignments)
    variables |= {"PATH": os.environ["PATH"], "SOS_BACKUP_PASSPHRASE": PASSPHRASE}
    assert variables["SOS_DATA"] == str(tmp_path / "n1")
    create, prune = re.findall(r"^ExecStart=\S+ (.+)", unit, re.M)
    with generated_https_node(tmp_path):
        for command in (create, prune, "backup verify $BACKUP_DEST"):
            words = string.Template(command).substitute(variables).split()
            sos = [sys.executable, "-m", "sos", *words]
            subprocess.run(sos, env=variables, check=True, timeout=WAIT_S)

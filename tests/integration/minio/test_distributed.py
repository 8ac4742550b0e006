"""`sos minio server http://host{1...N}/data{1...2}`, with a port for each host."""

import json
import os
import select
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack, suppress

import pytest
from botocore.exceptions import ClientError
from click.testing import CliRunner

from sos.base.names.node_id import name_of
from sos.cli.commands import sos
from tests.support.cluster.drives import Machine
from tests.support.cluster.identity import aws_client
from tests.support.cluster.nodes import free_ports
from tests.support.cluster.objects import until
from tests.support.faults.points import armed
from tests.support.s3.minio import MC, request
from tests.support.s3.minio_container import KMS_KEY

pytestmark = pytest.mark.timeout(600)
FIRST, SECOND, THIRD = "first-password", "second-password", "third-password"
BODY = os.urandom(2 << 20)
DEADLINE_S = 120
READY = '"core.ready"'


class Host:
    def __init__(self, directory, s3_port, admin_port, variables):
        directory.mkdir()
        self.data, self.disk, self.log = directory / "d1", directory / "d2", directory / "log"
        self.s3_port, self.process = s3_port, None
        self.url = f"http://127.0.0.1:{s3_port}{directory}/d{{1...2}}"
        self.variables = variables | {"SOS_ADMIN": f"127.0.0.1:{admin_port}"}

    def start(self, listed, password=FIRST, **variables):
        self.kill()
        command = [sys.executable, "-m", "sos", "minio", "server", *(one.url for one in listed)]
        command += ["--address", f"127.0.0.1:{self.s3_port}"]
        environment = self.variables | {"MINIO_ROOT_PASSWORD": password} | variables
        with self.log.open("w") as log:
            self.process = subprocess.Popen(command, env=environment, stderr=log, process_group=0)

    def kill(self):
        if self.process is not None:
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()
            self.process = None

    def wait_for(self, text):
        def is_logged():
            assert self.process.poll() is None, self.log.read_text()
            return text in self.log.read_text()

        until(is_logged, f"{text} in {self.log}", DEADLINE_S)

    def s3(self, password=FIRST):
        return aws_client(self, "s3", {"AccessKeyId": "admin", "SecretAccessKey": password})

    def read(self, password=FIRST):
        return self.s3(password).get_object(Bucket="files", Key="k")["Body"].read()

    def exec(self, *arguments):
        return CliRunner().invoke(sos, arguments, env={"MINIO_VOLUMES": self.url})

    def wait_for_members(self, count):
        def are_in_sync():
            status = json.loads(self.exec("status", "--json").stdout or "{}")
            return len(status.get("members", ())) == count and status["health"] == "healthy"

        until(are_in_sync, f"{count} healthy members", DEADLINE_S)


@pytest.fixture
def make_hosts(tmp_path):
    hosts = []

    def make(count, **variables):
        (first,) = free_ports(1, in_a_row=5 * count)
        variables |= {
            "PATH": os.environ["PATH"],
            "HOME": str(tmp_path),
            "SOS_GATEWAYS": "1",
            "SOS_LISTEN": f":{first + 2 * count}",
            "SOS_TEST_MODE": "1",
            "SOS_TEST_WIPED_AWAY_S": "1",
            "MINIO_ROOT_USER": "admin",
            "MINIO_DEFAULT_BUCKETS": "files",
        }
        for index in range(count):
            port = first + 2 * index
            hosts.append(Host(tmp_path / f"h{index}", port, port + 1, variables))
        return hosts

    yield make
    for host in hosts:
        host.kill()


def restart(hosts, password=FIRST, **variables):
    for host in hosts:
        host.kill()
    for host in hosts:
        host.start(hosts, password, **variables)
    for host in hosts:
        host.wait_for(READY)


def first_key_port(hosts):
    return "127.0.0.1", int(hosts[0].variables["SOS_LISTEN"][1:]) + 2


def form(hosts):
    restart(hosts)
    hosts[0].s3().put_object(Bucket="files", Key="k", Body=BODY)


def check_password(hosts, current, former):
    for host in hosts:
        with pytest.raises(ClientError, match=r"SignatureDoesNotMatch|InvalidAccessKeyId"):
            host.read(former)
        assert host.read(current) == BODY


@pytest.mark.skipif(not MC.exists(), reason="run python3 scripts/clients.py --install")
def test_every_host_serves_and_a_lost_second_drive_is_replaced(make_hosts):
    hosts = make_hosts(3)
    (hosts[1].disk / "premade").mkdir(parents=True)
    form(hosts)
    hosts[1].s3().head_bucket(Bucket="premade")
    until(lambda: "2+1" in hosts[0].exec("cluster", "show").output, "the scheme", DEADLINE_S)
    for host in hosts:
        assert "node ports depend on MINIO_ROOT_PASSWORD" in host.log.read_text()
        for path in ("live", "ready", "cluster", "cluster/read"):
            assert request(host.s3_port, "GET", f"/minio/health/{path}").status == 200
        variables = host.variables | {"MC_HOST_s": f"http://admin:{FIRST}@127.0.0.1:{host.s3_port}"}
        for line in ("ready s", "admin info s", f"mb s/b{host.s3_port}", "cat s/files/k"):
            output = subprocess.check_output([MC, *line.split()], env=variables, timeout=60)
        assert output == BODY

    lost = hosts[-1]
    lost.kill()
    shutil.rmtree(lost.disk)
    lost.disk.mkdir()
    lost.start(hosts)
    lost.wait_for(READY)
    assert lost.read() == BODY
    assert "missing" in lost.exec("disk", "list").output
    replaced = lost.exec("disk", "add", "--replace", str(lost.disk / "blobs"))
    assert replaced.exit_code == 0, replaced.output
    lost.wait_for_members(3)


def test_the_password_changes_on_all_hosts_or_on_one_and_never_returns(make_hosts):
    form(hosts := make_hosts(2, MINIO_KMS_SECRET_KEY=KMS_KEY))
    restart(hosts, SECOND)
    check_password(hosts, SECOND, former=FIRST)

    changed, outdated = hosts
    changed.start(hosts, THIRD)
    changed.wait_for(READY)
    check_password(hosts, THIRD, former=SECOND)
    outdated.start(hosts, SECOND)
    outdated.wait_for(READY)
    assert "not the cluster's current pair" in outdated.log.read_text()
    check_password(hosts, THIRD, former=SECOND)


def test_a_host_that_missed_two_changes_brings_no_former_password_back(make_hosts):
    form(hosts := make_hosts(2))
    changed, late = hosts
    for host, password in ((changed, SECOND), (changed, THIRD), (late, SECOND)):
        host.start(hosts, password)
        host.wait_for(READY)
    check_password(hosts, THIRD, former=SECOND)
    assert "sos key rotate-root" in late.log.read_text()

    rotated = late.exec("key", "rotate-root", "--yes")
    assert rotated.exit_code == 0, rotated.output
    late.start(hosts, "fourth-password")
    late.wait_for(READY)
    check_password(hosts, "fourth-password", former=THIRD)


def test_a_host_that_missed_the_end_of_formation_offers_no_key(make_hosts):
    """The others may have formed the cluster, and changed its password since."""
    first, second = hosts = make_hosts(2)
    first.start(hosts)
    second.start(hosts, SOS_FAILPOINTS=armed("join.before_formed=kill"))
    second.process.wait(DEADLINE_S)
    first.kill()
    with socket.create_server(first_key_port(hosts)) as waiting:
        second.start(hosts)
        second.wait_for("formation.waiting")
        assert not select.select([waiting], [], [], 2)[0]


def test_a_waiting_host_keeps_few_idle_connections(make_hosts):
    hosts = make_hosts(2)
    hosts[0].start(hosts)
    hosts[0].wait_for("node_tls.key.waiting")
    with ExitStack() as stack:
        port = first_key_port(hosts)
        oldest, *_ = (stack.enter_context(socket.create_connection(port)) for _ in range(40))
        oldest.settimeout(4)  # The handshake itself times out later.
        assert oldest.recv(1) == b""


def test_a_host_without_its_first_drive_needs_the_current_password(make_hosts):
    form(hosts := make_hosts(3))
    wiped = hosts[0]
    wiped.start(hosts, SECOND)
    wiped.wait_for(READY)
    wiped.kill()
    shutil.rmtree(wiped.data)
    wiped.start(hosts, FIRST)
    until(
        lambda: any("node_tls.key.withheld" in one.log.read_text() for one in hosts),
        "a refusal",
        DEADLINE_S,
    )
    assert not (wiped.data / "node-tls").exists()
    assert "MINIO_ROOT_PASSWORD" in wiped.exec("status").output
    wiped.start(hosts, SECOND)
    wiped.wait_for(READY)
    wiped.wait_for_members(3)
    check_password(hosts, SECOND, former=FIRST)


@pytest.mark.long
def test_hosts_with_the_password_join_only_once_the_cluster_lists_them(make_hosts):
    hosts = make_hosts(6)
    listed, unlisted = hosts[:2], hosts[2]
    unlisted.start(hosts)
    unlisted.wait_for("node_tls.key.waiting")
    form(listed)
    listed[0].wait_for_members(2)
    assert not (unlisted.data / "node-tls").exists()

    restart(hosts)
    hosts[-1].wait_for_members(6)
    until(lambda: "4+2" in hosts[0].exec("cluster", "show").output, "the scheme", DEADLINE_S)
    assert hosts[-1].read() == BODY


def test_formation_outlasts_a_wrong_password_and_kills(make_hosts):
    first, second = hosts = make_hosts(2)
    first.start(hosts, SOS_FAILPOINTS=armed("key_delivery.generated=kill"))
    second.start(hosts, SECOND)
    first.wait_for("has another root user, root password")
    second.start(hosts, SOS_FAILPOINTS=armed("join.before_formed=kill"))
    first.process.wait(DEADLINE_S)
    assert [(host.data / "node-tls").exists() for host in hosts] == [True, False]
    first.start(hosts)
    second.process.wait(DEADLINE_S)
    form(hosts)
    assert second.read() == BODY


def test_a_cluster_key_can_be_set_later(make_hosts, tmp_path):
    form(hosts := make_hosts(2))
    key_file = tmp_path / "key"
    rotation = ("cluster", "rotate-key", "--new-key-file", str(key_file))
    until(lambda: hosts[0].exec(*rotation).exit_code == 0, "the rotation", DEADLINE_S)
    hosts[0].start(hosts, SOS_CLUSTER_KEY=key_file.read_text().strip())
    hosts[1].start(hosts)
    for host in hosts:
        host.wait_for(READY)

    restart(hosts, SOS_CLUSTER_KEY="another key for all hosts at once")
    assert hosts[1].read() == BODY
    assert "node ports depend" not in hosts[1].log.read_text()
    restart(hosts)
    assert hosts[1].read() == BODY


@pytest.mark.parametrize("has_served_alone", [False, pytest.param(True, marks=pytest.mark.long)])
def test_restored_node_takes_the_name_of_the_first_host(make_hosts, tmp_path, has_served_alone):
    hosts = make_hosts(3)
    first, second, third = hosts
    alone = Machine(tmp_path, 1)
    alone.variables |= {"MINIO_ROOT_USER": "admin", "MINIO_ROOT_PASSWORD": FIRST}
    backup = str(tmp_path / "backup")
    with alone.running("minio", "server", *alone.drives):
        alone.wait_ready(1)
        alone.client().create_bucket(Bucket="files")
        alone.client().put_object(Bucket="files", Key="k", Body=BODY)
        assert (done := alone.sos("backup", "create", backup, "--no-encryption")).returncode == 0, (
            done
        )
    for host in (first, second):
        disks = ("--blob-dir", str(host.disk / "blobs")) if has_served_alone else ()
        restored = host.exec("restore", backup, "--data", str(host.data), *disks)
        assert restored.exit_code == 0, restored.output
    if has_served_alone:
        with alone.running("minio", "server", first.data):
            alone.wait_ready(1)
            alone.client().put_object(Bucket="files", Key="later", Body=BODY[::-1])

    second.start(hosts)
    assert second.process.wait(DEADLINE_S) == 2
    assert "on the first host" in second.log.read_text()
    for drive in (second.data, second.disk):
        shutil.rmtree(drive, ignore_errors=True)

    restart(hosts)
    assert first.read() == BODY
    first.wait_for_members(3)
    assert "damaged" not in first.log.read_text()
    for host in hosts:
        host.kill()
    for host in (second, third):
        host.start(hosts)
    for host in (second, third):
        host.wait_for(READY)
    assert (verified := first.exec("verify", str(first.data))).exit_code == 0, verified.output
    assert third.read() == BODY
    if has_served_alone:
        assert third.s3().get_object(Bucket="files", Key="later")["Body"].read() == BODY[::-1]


def test_doctor_names_the_host_without_the_library_of_a_queue(make_hosts):
    def findings(host):
        rows = json.loads(host.exec("doctor", "--json").stdout)
        return [row["what"] for row in rows if row["code"] == "queue-library-is-missing"]

    hosts = make_hosts(
        3,
        MINIO_NOTIFY_NATS_ENABLE="on",
        MINIO_NOTIFY_NATS_ADDRESS=f"127.0.0.1:{free_ports(1)[0]}",
        MINIO_NOTIFY_NATS_SUBJECT="events",
    )
    # The second host lacks only a library that no target needs.
    variables = []
    for host, module in zip(hosts, ("nats", "aiokafka", "unneeded"), strict=True):
        site = host.log.with_name("sitecustomize.py")
        site.write_text(f"import sys\nsys.modules['{module}'] = None\n")
        variables.append({"PYTHONPATH": str(site.parent)})
    for host, own in zip(hosts, variables, strict=True):
        host.start(hosts, **own)
    for host in hosts:
        host.wait_for(READY)
        host.wait_for_members(3)
    assert "the library nats-py is missing" in hosts[0].log.read_text()
    lacking = name_of(json.loads(hosts[0].exec("status", "--json").stdout)["node"])
    for host in hosts:
        (finding,) = until(lambda host=host: findings(host), "the finding", DEADLINE_S)
        assert finding.startswith(f"{lacking} started without the extra sos-s3[queues]")
        assert "_.nats" in finding

    hosts[0].start(hosts)
    hosts[0].wait_for(READY)
    hosts[0].wait_for_members(3)
    until(lambda: not findings(hosts[1]), "the finding ends", DEADLINE_S)

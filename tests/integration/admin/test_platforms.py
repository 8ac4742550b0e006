"""SOS in a small address space, as the container's user, behind proxies, and as a macOS client."""

import json
import mmap
import os
import re
import socket
import struct
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from sos.base.limits import GIB, INLINE_BYTES_MAX, MIB
from sos.config.loader import load
from tests.support.cluster.nodes import REPOSITORY, Cluster
from tests.support.cluster.objects import BUCKET, ROOT, check_all, content, make_bucket, put_ok
from tests.support.platforms.macos import MacOs
from tests.support.s3.raw_client import Credentials, RawClient

KEYS = Credentials(access_key=ROOT.access_key, secret_key=ROOT.secret_key)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("platforms"), count=1) as cluster:
        cluster.start()
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def macos(tmp_path_factory):
    return MacOs(tmp_path_factory.mktemp("macos"))


def test_macos_runs_the_help_and_the_admin_commands(macos, node):
    admin = ("--admin", f"127.0.0.1:{node.admin_port}")
    data = ("--data", node.data)
    for arguments, expected in (
        (("--help",), "verify"),  # This imports every command.
        (("serve", "--help"), "--seeds"),
        (("config", "check", *data, "--name", "n1"), "n1"),
        (("status", *admin), "n1"),
        (("doctor", *admin, "--json"), "["),
        (("key", "list", *admin, "--json"), ROOT.access_key),
    ):
        done = macos.run(*arguments)
        assert (done.stderr, expected in done.stdout) == ("", True), arguments


def test_macos_proves_an_endpoint(macos, node):
    keys = ("--access-key", ROOT.access_key, "--secret-key", ROOT.secret_key + "\r")

    done = macos.run("prove", node.endpoint, *keys, "--minutes", "0.05", "--rate", "50")

    assert done.stderr == ""
    assert done.returncode in (0, 2)  # Such a short run may be inconclusive.
    assert "held" in done.stdout


@pytest.mark.parametrize(
    "command",
    [
        "prove --local",
        "recover a b c",
        "rejoin a b c",
        "config check a b c",
        "restore backups --data a --data b --data c",
    ],
)
def test_macos_refuses_commands_that_need_linux(macos, command, tmp_path):
    done = macos.run(*command.split(), cwd=tmp_path)

    assert re.fullmatch(r"sos: .* needs Linux: .*\n", done.stderr)
    assert (done.returncode, list(tmp_path.iterdir())) == (2, [])


def test_admin_port_answers_a_probe_that_passed_two_proxies(node):
    with socket.create_connection(("127.0.0.1", node.admin_port), timeout=10) as connection:
        connection.sendall(
            b"GET http://n1:9400/healthz?probe HTTP/1.1\r\nHost: n1:9400\r\n"
            b"X-Forwarded-For: 192.0.2.1\r\nX-Forwarded-For: 192.0.2.2\r\n\r\n"
        )
        assert connection.recv(4096).startswith(b"HTTP/1.1 200 ")


def _catalog_map_bytes(node):
    """The size of the catalog's mapping in each process of the node."""
    sizes = {}
    for role, pid in node.children().items():
        if role == "admin":  # It never opens the catalog.
            continue
        maps = Path(f"/proc/{pid}/maps").read_text()
        ((start, stop),) = re.findall(r"^(\w+)-(\w+) .*/data\.mdb$", maps, re.MULTILINE)
        sizes[role] = int(stop, 16) - int(start, 16)
    return sizes


def test_catalog_outgrows_its_first_map_under_a_limit_while_clients_read(tmp_path):
    body, blob = content("inline", INLINE_BYTES_MAX), content("blob", 8 * MIB)
    with Cluster(tmp_path, count=1) as cluster:
        (node,) = cluster.nodes
        cluster.start()
        make_bucket(node)
        put_ok(node, "old", body)
        assert cluster.stop_node(node) == 0
        file = node.data / "catalog" / "1" / "data.mdb"
        with file.open("rb") as opened:  # Every directory of release 0.2.0 records this map size.
            assert struct.unpack("=32xQ", opened.read(40)) == (1 << 40,)
        node.prefix = ("prlimit", f"--as={2 * GIB}")
        cluster.start()
        first_maps, processes = _catalog_map_bytes(node), node.children()
        count = max(first_maps.values()) // INLINE_BYTES_MAX // 8
        is_done = threading.Event()

        def write(writer):
            with RawClient("127.0.0.1", node.s3_port, KEYS) as client:
                for number in range(count):
                    reply = client.request("PUT", f"/{BUCKET}/{writer}-{number}", body=body)
                    assert reply.status == 200, reply.body

        def read():
            with RawClient("127.0.0.1", node.s3_port, KEYS) as client:
                while not is_done.wait(0.005):
                    assert client.request("GET", f"/{BUCKET}/old").body == body

        with ThreadPoolExecutor(9) as pool:
            reading = pool.submit(read)
            try:
                list(pool.map(write, range(8)))
            finally:
                is_done.set()
            reading.result()
            list(pool.map(lambda _: put_ok(node, "blob", blob), range(8)))

        # The threads' malloc arenas leave enough address space for the map.
        for pid in processes.values():
            assert int(Path(f"/proc/{pid}/statm").read_text().split()[0]) * mmap.PAGESIZE < GIB // 2
        assert file.stat().st_size > max(first_maps.values())
        assert node.children() == processes
        check_all(cluster, {"blob": blob, "0-0": body, f"7-{count - 1}": body})
        assert f'sos_catalog_objects{{process="core"}} {8 * count + 2}' in node.admin("/metrics")[1]
        assert cluster.stop_node(node) == 0
        verify = [*node.prefix, sys.executable, "-m", "sos", "verify", node.data]
        done = subprocess.run(verify, capture_output=True, text=True, timeout=60)
        assert done.returncode == 0, done.stdout + done.stderr


def test_default_command_of_the_image_serves_as_its_user(tmp_path):
    """The test replaces paths and ports. Everything else comes from the Dockerfile."""
    dockerfile = (REPOSITORY / "Dockerfile").read_text().partition(" AS minio\n")[0]
    (command,) = map(json.loads, re.findall(r"^CMD (.+)$", dockerfile, re.MULTILINE))
    (user,) = map(int, re.findall(r"^USER (.+)$", dockerfile, re.MULTILINE))
    copies = {to: of for of, to in re.findall(r"^COPY (\S+) (\S+)$", dockerfile, re.MULTILINE)}
    variables = {
        name: str(REPOSITORY / copies[value]) if value in copies else value
        for name, value in re.findall(r"^ENV (\w+)=(.+)$", dockerfile, re.MULTILINE)
    }
    allowed = re.findall(r"^!(.+)$", (REPOSITORY / ".dockerignore").read_text(), re.MULTILINE)
    assert set(copies.values()) <= set(allowed)
    assert f"--uid {user} " in dockerfile
    assert user != 0
    assert str(load({"data": str(tmp_path)}, environment=variables).s3.listen) == "0.0.0.0:9000"
    for install in re.findall(r"pip install .*", dockerfile):
        assert "--require-hashes" in install or "--no-build-isolation --no-index" in install

    as_user = {"user": user, "group": user, "extra_groups": []} if os.geteuid() == 0 else {}
    readable = f"test -x {sys.executable} -a -r {REPOSITORY}/sos/__init__.py"
    if subprocess.run(["sh", "-c", readable], **as_user).returncode != 0:
        pytest.skip(f"user {user} cannot read this checkout")
    with tempfile.TemporaryDirectory() as volume, Cluster(tmp_path, count=1) as cluster:
        (node,) = cluster.nodes
        if as_user:
            os.chown(volume, user, user)
        ports = {"LISTEN": node.node_port, "S3": node.s3_port, "ADMIN": node.admin_port}
        variables |= {f"SOS_{name}": f"127.0.0.1:{port}" for name, port in ports.items()}
        arguments = [word.replace("/var/lib/sos", volume) for word in command]
        with node.log_path.open("wb") as log:
            node.process = subprocess.Popen(
                [sys.executable, "-m", "sos", *arguments],
                stdout=log, stderr=log, cwd=REPOSITORY, env=variables, **as_user,
            )  # fmt: skip

        cluster.wait_ready()

        assert Path(volume, "root-keys").stat().st_uid != 0
        assert cluster.stop_node(node) == 0

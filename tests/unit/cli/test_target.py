"""No command of the command tree sends a request to another cluster than its directory's."""

import json
import socket
import threading
from copy import replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import click
import pytest
from click.testing import CliRunner

from sos.cli.commands import sos
from sos.cli.target.directories import container_directory, node_directory
from sos.cluster.bootstrap.identity import IDENTITY_NAME, RESTORING_NAME
from sos.config.addresses_file import NodeAddresses, read_addresses, write_addresses
from sos.host.running_nodes import record_running_node
from sos.host.storage.atomic_file import encode_document
from sos.node.drives.files import write_record
from sos.node.drives.layout import Drive, Layout, Mount, Record
from sos.shared.cluster_names import host_id_prefix
from tests.support.cluster import shell

OWN, OTHER = "aa" * 16, "bb" * 16
WITHOUT_TARGET = {
    *("serve", "demo", "minio server", "config check"),  # They configure a node.
    *("recover", "rejoin", "verify"),  # They open a stopped node's directory.
    *("minio plan", "minio cleanup"),  # Only their drives select the store.
    *("backup list", "backup prune", "backup verify"),  # They use only the destination.
    *("bench", "prove"),  # They take the endpoints of any store as arguments.
    *("completion", "help", "version", "minio root-keys"),
    *("helm provision", "helm rollout"),  # The chart names their nodes, and has no directory.
    "restore",  # It needs a real backup, so test_restored_copy.py covers it.
}
# Values for the required parameters that do not accept "abc".
VALUES = {
    **dict.fromkeys(("age_s", "delay_s"), "1h"),
    **dict.fromkeys(("file", "trust"), "policy.json"),
    "address": "127.0.0.1:{port}",
    "count": "3",
    "new_key_file": "cluster.key",
    "node": "n2=127.0.0.1:{port}",
    "path": "/abc",
    "scheme": "off",
    "sources": "http://127.0.0.1:{port}",
    "url": "http://127.0.0.1:{port}",
}
MORE_WORDS = {
    "bucket expiry set": "--objects 1d",
    "bucket website": "--index index.html",
    "backup create": "--no-encryption",
    "cluster rotate-key": "--new-key-file cluster.key",
    "issuer check": "https://id.invalid",
    "issuer map": "--everyone",
    "issuer unmap": "--everyone",
    "issuer set": "--audience abc",
    "key limit": "--name abc",
    "mirror set": "--bandwidth 1MiB",
    "role set": "--max-session 1h",
    **{f"{kind} set-access": "--access read --bucket abc" for kind in ("user", "group", "role")},
    **{f"{kind} add-access": "--access read --bucket abc" for kind in ("user", "group", "role")},
    **{f"user key {verb}": "abc" for verb in ("create", "list")},
    **{f"user key {verb}": "abc ABC" for verb in ("delete", "disable", "enable")},
}
# Commands whose name suggests a loss, and why they ask nothing.
REVERSIBLE = {
    "disk remove": "the files stay, for `disk add --take-back`",
    "group remove-user": "`group add-user` undoes it",
}


def leaves(group, path=()):
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if isinstance(command, click.Group):
            yield from leaves(command, (*path, name))
        else:
            yield " ".join((*path, name)), command


COMMANDS = dict(leaves(sos))


def command_line(name, port):
    words = [name, MORE_WORDS.get(name, "")]
    for one in COMMANDS[name].params:
        if one.name in ("yes", "is_all"):
            words.append(one.opts[0])
        elif one.required:
            flag = one.opts[0] if isinstance(one, click.Option) else ""
            words += [flag, VALUES.get(one.name, "abc").format(port=port)]
    return " ".join(words)


class OtherCluster(BaseHTTPRequestHandler):
    """Names its cluster as the admin port and the S3 port do. A write gets 501."""

    def do_GET(self):
        self.send_response(self.server.status)
        self.send_header("x-amz-id-2", host_id_prefix(bytes.fromhex(OTHER)))
        self.end_headers()
        self.wfile.write(json.dumps({"cluster_id": OTHER, "node": "n1@00"}).encode())

    def log_request(self, *_):
        self.server.requests.add(f"{self.command} {self.path.rstrip('=')}")


@pytest.fixture
def other():
    with ThreadingHTTPServer(("127.0.0.1", 0), OtherCluster) as server:
        server.requests, server.status = set(), 200
        threading.Thread(target=server.serve_forever, args=(0.005,)).start()
        yield server
        server.shutdown()


def make_directory(path, port):
    path.mkdir(exist_ok=True)
    (path / "root-keys").write_text("SOS_ROOT_ACCESS_KEY=root\nSOS_ROOT_SECRET_KEY=root-secret\n")
    (path / IDENTITY_NAME).write_bytes(encode_document({"cluster_id": OWN}))
    url = f"http://127.0.0.1:{port}"
    write_addresses(path, NodeAddresses(f"127.0.0.1:{port}", url, "", url, "", "us-east-1", True))
    return path


@pytest.mark.parametrize("name", sorted(COMMANDS.keys() - WITHOUT_TARGET))
def test_a_command_only_identifies_another_cluster(name, other, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "policy.json").write_text("{}")
    (tmp_path / "cluster.key").write_text("0123456789abcdef" * 4)
    port = other.server_port
    data, line = make_directory(tmp_path / "data", port), command_line(name, port)
    source = {"AWS_ACCESS_KEY_ID": "source", "AWS_SECRET_ACCESS_KEY": "source-secret"}

    assert "--admin" in [one.opts[0] for one in COMMANDS[name].params]
    for flag, variables in ((f"--data {data}", {}), ("", {"SOS_DATA": data})):
        done = shell.run(f"{line} {flag}", default_port=port, **source, **variables)
        assert "does not belong to the cluster" in done.err
        assert done.code == 1
    assert other.requests <= {"GET /status", "GET /?sos-mirror"}


def test_a_command_that_deletes_can_be_confirmed():
    verbs = ("delete", "delete-policy", "remove", "remove-user", "prune", "forget", "purge")
    silent = {
        name
        for name, command in COMMANDS.items()
        if name.endswith(verbs) and "yes" not in [one.name for one in command.params]
    }
    assert silent == set(REVERSIBLE)


def test_a_node_that_cannot_be_identified_gets_no_request(other, tmp_path):
    other.status = 503
    make_directory(tmp_path, other.server_port)
    done = shell.run(f"key delete abc --data {tmp_path}", default_port=other.server_port)
    assert (done.code, other.requests) == (1, {"GET /status"})


def test_sos_admin_of_the_directorys_own_port_is_not_called_ignored(other, tmp_path):
    """The node's own environment has this variable, and a starting node names no cluster."""
    other.status, port = 503, other.server_port
    make_directory(tmp_path, port)
    done = shell.run(f"status --data {tmp_path}", default_port=port, SOS_ADMIN=f":{port}")
    assert (done.code, "is ignored" in done.err) == (1, False)


@pytest.mark.parametrize("files", [(), (RESTORING_NAME, "root-keys"), (IDENTITY_NAME,)])
def test_an_empty_unfinished_or_damaged_directory_selects_no_cluster(other, tmp_path, files):
    for name in files:
        (tmp_path / name).write_text("SOS_ROOT_SECRET_KEY=root-secret")
    line = f"key delete abc --data {tmp_path}"
    done = shell.run(line, default_port=other.server_port, SOS_ROOT_SECRET_KEY="root-secret")
    assert (done.code, str(tmp_path) in done.err) == (1, True)
    assert other.requests <= {"GET /status"}


@pytest.mark.parametrize("flag", ["--data", "--admin"])
def test_an_empty_flag_does_not_fall_back_to_the_variables(other, tmp_path, flag):
    make_directory(tmp_path, other.server_port)
    line = f"snapshot delete abc abc {flag} ''"
    done = shell.run(line, default_port=other.server_port, SOS_DATA=tmp_path)
    assert (done.code, other.requests) == (2, set())


def test_sos_admin_of_the_same_cluster_leaves_the_s3_port_to_the_directory(other, tmp_path):
    """The other member's S3 port may be closed to this machine, or have a private certificate."""
    port = other.server_port
    make_directory(tmp_path, port)
    (tmp_path / IDENTITY_NAME).write_bytes(encode_document({"cluster_id": OTHER}))
    with socket.create_server(("127.0.0.1", 0)) as local:
        address = f"127.0.0.1:{local.getsockname()[1]}"
        write_addresses(tmp_path, replace(read_addresses(tmp_path), admin_address=address))
        variables = {"SOS_DATA": tmp_path, "SOS_ADMIN": f":{port}"}
        shell.run("snapshot delete abc abc", default_port=port, **variables)
    assert any(request.startswith("GET /abc") for request in other.requests)


def test_a_new_drive_stands_for_its_own_store(tmp_path):
    paths = [tmp_path / f"d{number}" for number in (1, 2, 3)]
    drives = tuple(Drive(path=str(path), mount=Mount()) for path in paths)
    for index, store in enumerate(("own", "mounted-by-mistake", "own")):
        layout = Layout(store_id=store, cluster_key="", listen="", founders=3, drives=drives)
        paths[index].mkdir()
        write_record(Record(index=index, layout=layout), str(paths[index]))
    make_directory(paths[1], 1)
    make_directory(paths[2], 1)
    assert node_directory(str(paths[0])) == str(paths[2])


def test_the_drives_may_be_named_in_minios_environment_file(tmp_path, monkeypatch):
    intact = make_directory(tmp_path / "d2", 1)
    (tmp_path / "env").write_text(f'MINIO_VOLUMES="{tmp_path}/d{{1...4}}"\n')
    monkeypatch.setenv("MINIO_CONFIG_ENV_FILE", str(tmp_path / "env"))
    assert container_directory() == str(intact)


def test_a_container_finds_the_directory_of_its_running_server(tmp_path, monkeypatch):
    link = tmp_path / "running"
    monkeypatch.setattr("sos.host.running_nodes._DIRECTORY", link)
    volume = str(make_directory(tmp_path / "export", 1))
    record_running_node(volume, "http://127.0.0.1:1")
    assert container_directory() != volume  # This is not the image.

    link.symlink_to(tmp_path)
    record_running_node(volume, "http://127.0.0.1:1")
    assert container_directory() == volume

    (record,) = tmp_path.glob("sos-node-*")
    record.rename(f"{record}0000000")  # No process has this id.
    assert container_directory() != volume


def test_no_answer_at_the_default_address_names_sos_data(monkeypatch):
    monkeypatch.setattr("sos.cli.target.directories.container_directory", lambda: None)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        monkeypatch.setattr("sos.cli.target.resolver.ADMIN_DEFAULT", address)
        result = CliRunner().invoke(sos, "status", env={"SOS_DATA": None, "SOS_ADMIN": None})
    assert "set SOS_DATA" in result.output + str(result.exception)


def test_doctor_asks_no_node_about_a_directory_that_does_not_exist(other, tmp_path):
    done = shell.run(f"doctor --data {tmp_path}/mistyped", default_port=other.server_port)
    assert done.code == 2
    assert "mistyped' does not exist" in done.err
    assert not other.requests

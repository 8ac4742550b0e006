"""An endpoint that is unreachable or no SOS contradicts nothing, and gets no credential."""

import socket
import threading
from contextlib import closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from sos.cli.target import sources
from tests.support.cluster import shell
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster, free_ports
from tests.support.cluster.operator import run_json, s3_client

KEYS = {"AWS_ACCESS_KEY_ID": ROOT_ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": ROOT_SECRET_KEY}


class OtherStore(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.requests.append((self.command, self.path, sorted(self.headers)))
        self.send_response(403)
        if not self.server.body:
            self.send_header("x-amz-id-2", "dd9025bab4ad464b049177c95eb6ebf3")
        self.send_header("Content-Length", str(len(self.server.body)))
        self.end_headers()
        self.wfile.write(self.server.body)

    do_PUT = do_POST = do_DELETE = do_GET

    def log_message(self, *_):
        pass


@pytest.fixture
def store():
    with ThreadingHTTPServer(("127.0.0.1", 0), OtherStore) as server:
        server.url = f"http://127.0.0.1:{server.server_port}"
        server.requests = []
        server.body = b""
        threading.Thread(target=server.serve_forever, args=(0.005,)).start()
        yield server
        server.shutdown()


def single_node(directory):
    with Cluster(directory, count=1, environment={"SOS_BUCKETS": "photos"}) as cluster:
        cluster.start()
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    yield from single_node(tmp_path_factory.mktemp("node"))


@pytest.fixture(scope="module")
def twin(tmp_path_factory):
    yield from single_node(tmp_path_factory.mktemp("twin"))


@pytest.fixture
def run(node):
    def run_line(line, code=0, **variables):
        done = shell.run(line, default_port=node.admin_port, **variables)
        assert done.code == code, done
        return done

    return run_line


@pytest.fixture
def patience(monkeypatch):
    monkeypatch.setattr("sos.cli.target.agreement.CHANGE_WAIT_S", 60)


@pytest.mark.usefixtures("patience")
@pytest.mark.parametrize("body", [b"", b"<Error><Code>AccessDenied</Code></Error>"])
def test_other_store_gets_only_anonymous_probes(run, node, store, tmp_path, body):
    store.body = body
    (tmp_path / "config").write_text(
        f"[profile other]\nendpoint_url = {store.url}\ncredential_process = touch {tmp_path}/ran\n"
    )
    own = {"SOS_DATA": node.data, "SOS_ADMIN_TOKEN": "a-token-of-at-least-16-characters"}
    for variables in (
        {"AWS_ENDPOINT_URL": store.url, "AWS_SESSION_TOKEN": "token", **KEYS},
        {"AWS_PROFILE": "other", "AWS_CONFIG_FILE": tmp_path / "config"},
    ):
        assert run("bucket quota photos --objects 9", **own, **variables).err == ""
        assert "is not SOS" in run("bucket versioning enable photos", **own, **variables).err
    assert s3_client(node).get_bucket_versioning(Bucket="photos")["Status"] == "Enabled"
    assert store.requests == 4 * [
        ("GET", "/?sos-mirror", ["Accept-Encoding", "Host", "User-Agent"])
    ]
    assert not (tmp_path / "ran").exists()


@pytest.mark.usefixtures("patience")
def test_profile_flag_of_another_store_never_changes_sos(run, node, store, tmp_path):
    (tmp_path / "config").write_text(
        f"[profile other]\nendpoint_url = {store.url}\naws_access_key_id = {ROOT_ACCESS_KEY}\n"
        f"aws_secret_access_key = {ROOT_SECRET_KEY}\n"
    )
    variables = {"SOS_DATA": node.data, "AWS_CONFIG_FILE": tmp_path / "config"}
    done = run("bucket delete photos --force --profile other", 2, **variables)
    assert "cannot be shown to be one cluster" in done.err
    assert [row["name"] for row in run_json(node, "bucket", "list")] == ["photos"]


@pytest.mark.usefixtures("patience")
def test_cluster_behind_a_proxy_that_removes_headers_is_recognized(run, node, twin, store):
    with closing(HTTPConnection(twin.host, twin.s3_port, timeout=60)) as connection:
        connection.request("GET", "/?sos-mirror")
        store.body = connection.getresponse().read()
    done = run("bucket delete photos --force", 2, SOS_DATA=node.data, AWS_ENDPOINT_URL=store.url)
    assert "name different clusters" in done.err


def test_settings_that_name_nothing_change_nothing(run, node, tmp_path, monkeypatch):
    (tmp_path / "config").write_text("[profile bare]\nsso_session = work\n")
    connect = socket.create_connection

    def connect_locally(address, *arguments):
        assert address[0] == "127.0.0.1"
        return connect(address, *arguments)

    monkeypatch.setattr(socket, "create_connection", connect_locally)
    for variables in (
        {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{free_ports(1)[0]}"},
        {"AWS_ENDPOINT_URL": "https://s3.eu-west-1.amazonaws.com"},  # It is not even probed.
        {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{node.admin_port}"},
        {"AWS_PROFILE": "bare", "AWS_CONFIG_FILE": tmp_path / "config"},
    ):
        assert run("bucket quota photos --objects 9", SOS_DATA=node.data, **variables).err == ""


def test_silent_endpoint_does_not_block_a_command(run, node, monkeypatch):
    monkeypatch.setattr("sos.cli.target.agreement.CHANGE_WAIT_S", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        variables = {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{silent.getsockname()[1]}"}
        assert run("bucket list", SOS_DATA=node.data, **variables).err == ""
        done = run("bucket quota photos --objects 9", SOS_DATA=node.data, **variables)
    assert "cannot be compared with AWS_ENDPOINT_URL" in done.err


@pytest.mark.usefixtures("patience")
def test_default_profile_and_default_address_are_sources(run, node, twin, tmp_path):
    (tmp_path / "config").write_text(f"[default]\nendpoint_url = {twin.endpoint}\n")
    variables = {"AWS_CONFIG_FILE": tmp_path / "config", "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY}
    done = run("bucket delete photos --force", 2, **variables)
    assert "the default address" in done.err
    assert "the AWS profile 'default'" in done.err
    run("bucket quota photos --objects 9", AWS_ENDPOINT_URL=node.endpoint, **variables)


@pytest.mark.usefixtures("patience")
def test_endpoint_of_the_other_side_contradicts_nothing(run, node, twin):
    variables = {"SOS_DATA": node.data, "AWS_ENDPOINT_URL": twin.endpoint, **KEYS}
    run("backup create s3://photos/backups --no-encryption", **variables)
    assert s3_client(twin).list_objects_v2(Bucket="photos")["KeyCount"]
    assert run("mirror list", **variables).err == ""


@pytest.mark.parametrize("line", ["bucket delete photos --force", "snapshot create photos late"])
def test_port_that_missed_the_probe_is_compared_before_the_change(
    run, node, twin, line, monkeypatch
):
    for module in ("sources", "aws_sources"):
        monkeypatch.setattr(
            f"sos.cli.target.{module}.get_anonymously", lambda *_: sources.Finding.SILENT
        )
    used = {"SOS_ADMIN": f":{node.admin_port}", "AWS_ENDPOINT_URL": node.endpoint, **KEYS}
    done = shell.run(line, default_port=node.admin_port, SOS_DATA=twin.data, **used)
    assert done.code != 0
    assert "name different clusters, so nothing was changed" in done.err
    assert [row["name"] for row in run_json(node, "bucket", "list")] == ["photos"]
    assert run_json(node, "snapshot", "list", "photos")["snapshots"] == []


@pytest.mark.usefixtures("patience")
def test_flag_that_names_no_cluster_overrides_no_variable(run, node, twin, tmp_path):
    (tmp_path / "config").write_text("[profile other]\nregion = eu-west-1\n")
    variables = {"SOS_ADMIN": f":{node.admin_port}", "SOS_DATA": twin.data}
    line = "bucket delete photos --force --profile other"
    done = run(line, 2, AWS_CONFIG_FILE=tmp_path / "config", **variables)
    assert "name different clusters" in done.err

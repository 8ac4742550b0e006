"""Commands find a node and its keys through --data or SOS_DATA, and advise a new user."""

import http.client
import json
import os
from contextlib import closing
from copy import replace

import pytest
from click.testing import CliRunner

from sos.cli.commands import sos
from sos.config.addresses_file import read_addresses, write_addresses
from sos.net.address import Address
from tests.support.cluster.nodes import ROOT_SECRET_KEY, Cluster, free_ports
from tests.support.cluster.objects import until
from tests.support.cluster.start_stop import single_node
from tests.support.s3.tls import make_signed_certificate


@pytest.fixture(scope="module")
def usual(tmp_path_factory):
    """The node at the default address."""
    yield from single_node(tmp_path_factory.mktemp("usual"), "usual")


@pytest.fixture(scope="module")
def other(tmp_path_factory):
    """A node with other keys and HTTPS."""
    directory = tmp_path_factory.mktemp("other")
    files = dict(
        zip(
            ("CERT", "KEY"),
            map(str, make_signed_certificate(directory, "s3.test")[1:]),
            strict=True,
        )
    )
    tls = {f"SOS_{port}_TLS_{kind}": files[kind] for port in ("S3", "ADMIN") for kind in files}
    secret = "another-root-secret"
    yield from single_node(
        directory, "photos", SOS_ROOT_SECRET_KEY=secret, SOS_ADMIN_AUTH="all", **tls
    )


@pytest.fixture(autouse=True)
def _new_terminal(monkeypatch, tmp_path, usual):
    default = Address(host=usual.host, port=usual.admin_port)
    monkeypatch.setattr("sos.cli.target.resolver.ADMIN_DEFAULT", default)
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in list(os.environ):
        if name.startswith(("SOS_", "AWS_")) and not name.startswith("SOS_TEST_"):
            monkeypatch.delenv(name)


def run(line, code=0, **variables):
    done = CliRunner().invoke(sos, line, env={name: str(v) for name, v in variables.items()})
    assert done.exit_code == code, (done.output, done.exception)
    return done


def buckets(flags="", **variables):
    return [
        row["name"] for row in json.loads(run(f"bucket list --json {flags}", **variables).stdout)
    ]


def test_the_directory_provides_the_address_the_certificate_and_the_keys(other):
    assert buckets(f"--data {other.data}") == buckets(SOS_DATA=other.data) == ["photos"]
    status = run("status", SOS_DATA=other.data).stdout
    assert f":{other.admin_port}/console/" in status
    assert "node TLS" not in status
    assert "10.0 GiB" in run("bucket quota photos --bytes 10GiB", SOS_DATA=other.data).stdout
    run("bucket changes enable photos", SOS_DATA=other.data)
    run("watch photos --no-follow", SOS_DATA=other.data)


def test_the_s3_port_is_found_through_an_admin_port_with_https(other):
    node = read_addresses(other.data)
    run(f"snapshot list photos --admin :{other.admin_port}", SOS_DATA=other.data)
    run(
        f"snapshot list photos --admin {node.admin_url} --admin-ca {node.admin_certificate}",
        SOS_ROOT_SECRET_KEY="another-root-secret",
    )


def test_flags_and_more_specific_variables_override_the_directory(usual, other):
    admin = f"{usual.host}:{usual.admin_port}"
    variables = {"SOS_DATA": other.data, "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY}
    assert buckets(f"--admin {admin}", **variables) == ["usual"]
    assert buckets(SOS_ADMIN=admin, **variables) == ["usual"]
    assert buckets(f"--data {usual.data}", SOS_DATA=other.data) == ["usual"]
    assert buckets(f"--data {other.data}", **variables) == ["photos"]
    assert buckets(f"--data {other.data}", SOS_ADMIN=admin) == ["photos"]
    assert "console" not in run(f"status --data {other.data} --admin {admin}").stdout


def test_a_directory_without_an_address_means_the_default_with_a_warning(usual, tmp_path):
    assert str(tmp_path) in run("key list", code=2, SOS_DATA=tmp_path).stderr
    (tmp_path / "root-keys").write_bytes((usual.data / "root-keys").read_bytes())
    (tmp_path / "addresses").write_bytes(b"\xff")
    assert buckets(SOS_DATA="~") == ["usual"]
    assert f":{usual.admin_port} is used" in run("status", SOS_DATA=tmp_path).stderr


def test_a_directory_without_a_node_allows_reads_but_no_changes(usual, tmp_path):
    secret = {"SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY}
    run("status --data=")
    assert f":{usual.admin_port} is used" in run(f"status --data {tmp_path}/none").stderr
    run(f"bucket delete usual --force --data {tmp_path}", code=1, **secret)
    assert buckets(f"--data {tmp_path}", **secret) == ["usual"]


def test_unusable_admin_variables_do_not_stop_a_command_for_the_s3_port(usual, tmp_path):
    line = f"snapshot list usual --data {usual.data}"
    run(line, SOS_ADMIN="no address")
    run(line, SOS_ADMIN=f":{usual.admin_port}", SOS_ADMIN_TOKEN_FILE=tmp_path / "none")


def copy_with(node, directory, **addresses):
    (directory / "root-keys").write_bytes((node.data / "root-keys").read_bytes())
    write_addresses(directory, replace(read_addresses(node.data), **addresses))


def test_only_the_flag_falls_back_from_a_stopped_member(usual, tmp_path):
    stopped = f"127.0.0.1:{free_ports(1)[0]}"
    copy_with(usual, tmp_path, admin_address=stopped, admin_url=f"http://{stopped}")
    done = run(f"bucket show usual --data {tmp_path}")
    assert f"is not at {stopped}" in done.stderr
    assert stopped in str(run("bucket list", code=1, SOS_DATA=tmp_path).exception)


def test_the_local_node_is_reached_whatever_its_certificate_names(usual, other, tmp_path):
    copy_with(other, tmp_path, admin_url=f"https://{usual.host}:{usual.admin_port}")
    assert buckets(SOS_DATA=tmp_path) == ["photos"]
    assert buckets(SOS_DATA=tmp_path, SOS_ADMIN=f"localhost:{other.admin_port}") == ["photos"]
    copy_with(
        other, tmp_path, admin_certificate=str(make_signed_certificate(tmp_path, "a.test")[1])
    )
    assert "is not trusted" in str(run("bucket list", code=1, SOS_DATA=tmp_path).exception)


def test_the_directory_of_a_demo_means_a_running_node(other, tmp_path):
    (tmp_path / "demo.json").touch()
    (tmp_path / "n1").mkdir()
    stopped = f"127.0.0.1:{free_ports(1)[0]}"
    write_addresses(tmp_path / "n1", replace(read_addresses(other.data), admin_address=stopped))
    (tmp_path / "n2").symlink_to(other.data)
    assert buckets(f"--data {tmp_path}") == buckets(SOS_DATA=tmp_path) == ["photos"]


def test_a_node_is_found_while_it_waits_for_its_peers(tmp_path):
    with Cluster(tmp_path) as cluster:
        node = cluster.nodes[1]
        cluster.start_node(node)
        until(lambda: node.admin("/status")[0] == 200, "the node answers", 60)
        assert json.loads(run("status --json", SOS_DATA=node.data).stdout)["node"].startswith("n2")


def test_the_variable_never_selects_the_target_of_a_restore(other, tmp_path, monkeypatch):
    monkeypatch.setenv("SOS_BACKUP_PASSPHRASE", "a long enough passphrase")
    run(f"backup create {tmp_path}/backup", SOS_DATA=other.data)
    restore = f"restore {tmp_path}/backup"
    assert "give --data DIR" in run(restore, code=2, SOS_DATA=tmp_path / "new").stderr
    assert not (tmp_path / "new").exists()
    run(f"{restore} --bucket photos --into copy", code=2, SOS_DATA=other.data)
    assert buckets(SOS_DATA=other.data) == ["photos"]
    run(f"{restore} --bucket photos --into copy --data {other.data}")
    run("bucket delete copy", SOS_DATA=other.data)


def test_limits_that_match_nothing_get_a_warning(other):
    done = run("key create --bucket phtos --prefix a/* --json", SOS_DATA=other.data)
    assert "did you mean 'photos'?" in done.stderr
    assert "'a/*' is not a pattern" in done.stderr
    limit = f"key limit {json.loads(done.stdout)['access_key']} --prefix a/ --bucket"
    assert "does not exist" in run(f"{limit} absent", SOS_DATA=other.data).stderr
    assert run(f"{limit} photos", SOS_DATA=other.data).stderr == ""
    assert "`admin` access" in run("key create", SOS_DATA=other.data).stderr


@pytest.mark.parametrize("accept", ["text/html", "*/*"])
def test_only_a_browser_on_the_s3_port_is_told_about_the_console(usual, accept):
    with closing(http.client.HTTPConnection(usual.host, usual.s3_port, timeout=60)) as connection:
        connection.request("GET", "/", headers={"User-Agent": "Mozilla/5.0", "Accept": accept})
        response = connection.getresponse()
        assert (response.status, b"/console/" in response.read()) == (403, accept == "text/html")

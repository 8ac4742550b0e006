"""A flag chooses the store even if that store does not answer, and a refusal's advice works."""

import re
import socket
from copy import replace
from types import SimpleNamespace

import pytest

from sos.config.addresses_file import read_addresses, write_addresses
from tests.support.cluster import shell
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, free_ports
from tests.support.cluster.start_stop import single_node
from tests.support.s3.tls import make_signed_certificate

DELETE = "bucket delete photos --force"
CHANGE = "bucket quota photos --objects 9"
OTHER_SECRET = "another-root-secret"


@pytest.fixture(scope="module")
def own(tmp_path_factory):
    yield from single_node(tmp_path_factory.mktemp("own"), "photos")


@pytest.fixture(scope="module")
def other(tmp_path_factory):
    """A cluster with another root key, which hides its status."""
    variables = {"SOS_ROOT_SECRET_KEY": OTHER_SECRET, "SOS_ADMIN_AUTH": "all"}
    yield from single_node(tmp_path_factory.mktemp("other"), "photos", **variables)


@pytest.fixture(scope="module")
def private(tmp_path_factory):
    """A cluster whose certificate the system does not trust."""
    directory = tmp_path_factory.mktemp("private")
    authority, *paths = make_signed_certificate(directory, "s3.test")
    files = dict(zip(("CERT", "KEY"), map(str, paths), strict=True))
    tls = {f"SOS_{port}_TLS_{kind}": files[kind] for port in ("S3", "ADMIN") for kind in files}
    for node in single_node(directory, "photos", **tls):
        yield SimpleNamespace(
            data=node.data,
            authority=authority,
            s3=f"{node.host}:{node.s3_port}",
            admin=f"https://{node.host}:{node.admin_port}",
        )


@pytest.fixture
def config(tmp_path):
    return tmp_path / "config"


@pytest.fixture
def add_profile(config):
    def add(name, url, secret=ROOT_SECRET_KEY, access_key=ROOT_ACCESS_KEY):
        with config.open("a") as file:
            file.write(f"[profile {name}]\nendpoint_url = {url}\n")
            file.write(f"aws_access_key_id = {access_key}\naws_secret_access_key = {secret}\n")

    return add


@pytest.fixture
def run(own, config, monkeypatch):
    for limit in ("READ_WAIT_S", "CHANGE_WAIT_S"):
        monkeypatch.setattr(f"sos.cli.target.agreement.{limit}", 60)

    def run_line(line, code=0, **variables):
        done = shell.run(line, default_port=own.admin_port, AWS_CONFIG_FILE=config, **variables)
        assert done.code == code, done
        return done

    yield run_line
    assert "photos" in run_line(f"bucket list --data {own.data}").out


@pytest.fixture(params=["stopped", "frozen"])
def dead_address(request, run, monkeypatch):
    if request.param == "stopped":
        yield f"127.0.0.1:{free_ports(1)[0]}"
        return
    for limit in ("READ_WAIT_S", "CHANGE_WAIT_S"):
        monkeypatch.setattr(f"sos.cli.target.agreement.{limit}", 0.2)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        yield f"127.0.0.1:{silent.getsockname()[1]}"


def assert_profile_needs_a_flag_for_the_admin_port(run, own):
    for variables in ({"SOS_DATA": own.data}, {"SOS_ADMIN": f":{own.admin_port}"}, {}):
        refusal = run(f"{DELETE} --profile chosen", 2, **variables).err
        assert "cannot be shown to be one cluster, so nothing was changed" in refusal
        assert "cannot be shown" in run("bucket list --profile chosen", **variables).err
    run(f"{CHANGE} --profile chosen --admin :{own.admin_port}")
    run(f"{CHANGE} --profile chosen --data {own.data}")


def test_profile_flag_chooses_a_store_that_does_not_answer(run, own, add_profile, dead_address):
    add_profile("chosen", f"http://{dead_address}")
    assert_profile_needs_a_flag_for_the_admin_port(run, own)


@pytest.mark.parametrize("url", ["https://s3.amazonaws.com", "no endpoint"])
def test_profile_flag_chooses_a_store_that_is_not_sos(run, own, add_profile, url):
    add_profile("chosen", url)  # Neither gets a request.
    assert_profile_needs_a_flag_for_the_admin_port(run, own)


def test_profile_flag_of_the_same_cluster_needs_no_other_flag(run, own, other, add_profile):
    add_profile("own", own.endpoint)
    add_profile("other", other.endpoint, OTHER_SECRET)
    assert run(f"{CHANGE} --profile own", SOS_DATA=own.data).err == ""
    assert run(f"{CHANGE} --profile other", SOS_ADMIN=f":{other.admin_port}").err == ""


def test_profile_flag_is_refused_if_the_admin_port_hides_its_cluster(run, own, other, add_profile):
    add_profile("own", own.endpoint)
    done = run(f"{DELETE} --profile own", 1, SOS_ADMIN=f":{other.admin_port}")
    assert "cannot be shown to be one cluster" in done.err


def test_data_flag_overrides_a_dead_sos_admin(run, own, dead_address):
    assert "is ignored" in run(f"{CHANGE} --data {own.data}", SOS_ADMIN=dead_address).err


def test_data_flag_overrides_a_sos_admin_that_cannot_be_identified(run, own, other, private):
    for address in (f":{other.admin_port}", private.admin):
        assert "is ignored" in run(f"{CHANGE} --data {own.data}", SOS_ADMIN=address).err


def test_sos_admin_reaches_the_cluster_of_a_stopped_node(run, other, tmp_path):
    for name in ("identity", "root-keys"):
        (tmp_path / name).write_bytes((other.data / name).read_bytes())
    address = f"127.0.0.1:{free_ports(1)[0]}"
    moved = {"admin_address": address, "admin_url": f"http://{address}"}
    write_addresses(tmp_path, replace(read_addresses(other.data), **moved))
    assert run(f"{CHANGE} --data {tmp_path}", SOS_ADMIN=f":{other.admin_port}").err == ""


def test_unverified_endpoint_contradicts(run, own, other, private, add_profile, tmp_path):
    add_profile("private", f"https://{private.s3}")
    add_profile("own", own.endpoint)
    for variables in (
        {"AWS_PROFILE": "private"},
        {"AWS_PROFILE": "private", "AWS_CA_BUNDLE": tmp_path / "missing"},
        {"AWS_ENDPOINT_URL": private.s3},
        {"AWS_ENDPOINT_URL": f"{other.host}:{other.s3_port}"},
    ):
        assert "different clusters" in run(DELETE, 2, SOS_DATA=own.data, **variables).err
    done = run("snapshot create photos no", 2, AWS_PROFILE="own", SOS_ADMIN=private.admin)
    assert "different clusters" in done.err


def test_unverified_endpoint_proves_nothing_and_gets_no_key(run, private, add_profile):
    add_profile("private", f"https://{private.s3}")
    line, variables = f"{CHANGE} --profile private", {"SOS_DATA": private.data}
    assert "cannot be shown" in run(line, 2, **variables).err
    assert run(line, AWS_CA_BUNDLE=private.authority, **variables).err == ""
    assert run(CHANGE, AWS_PROFILE="private", **variables).err == ""
    done = run("snapshot create photos no", 1, AWS_PROFILE="private", **variables)
    assert "certificate" in done.err


@pytest.mark.parametrize("line", [CHANGE, "bucket list"])
def test_setting_that_cannot_be_read_is_reported(run, own, config, line):
    def warning(**variables):
        text = run(line, SOS_DATA=own.data, **variables).err
        assert f"SOS_DATA ({own.data}) is used, and cannot be compared with" in text
        return text

    keys = {"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret"}
    assert "'typo' is missing" in warning(AWS_PROFILE="typo")
    assert "'typo' is missing" in warning(AWS_PROFILE="typo", **keys)
    assert "hidden" not in warning(AWS_ENDPOINT_URL="http://key:hidden@127.0.0.1:1")
    assert "not a valid URL" in warning(AWS_ENDPOINT_URL="no endpoint")
    config.write_text("[default]\nstray line\n")
    assert "line 2" in warning()
    assert run(f"{line} --data {own.data}").err == ""


@pytest.mark.parametrize("name", ["other", "default"])
@pytest.mark.parametrize("command", ["bucket create {}", "snapshot create photos {}"])
def test_both_choices_in_the_advice_work(run, own, other, add_profile, name, command):
    add_profile(name, other.endpoint, OTHER_SECRET)
    variables = {"SOS_DATA": own.data} | ({"AWS_PROFILE": name} if name == "other" else {})
    line = command.format(f"advised-{name}")
    refusal = run(line, 2, **variables).err
    assert "unset" not in refusal
    choices = re.findall(r"give (--.*?)(?:\. |\n)", refusal)
    assert len(choices) == 2
    for flags in choices:  # The second one would fail in the cluster of the first.
        chosen = flags.replace("HOST", "").replace("PORT", str(other.admin_port))
        assert run(f"{line} {chosen} --json", **variables).err == ""


def test_advice_for_two_flags_names_no_third(run, own, other, add_profile):
    add_profile("other", other.endpoint, OTHER_SECRET)
    refusal = run(f"snapshot create photos no --endpoint {own.endpoint} --profile other", 2).err
    assert "different clusters" in refusal
    assert "--admin" not in refusal


def test_advice_for_a_missing_permission_names_the_flag(run, own, add_profile):
    created = run(f"user create bob --json --data {own.data}").out
    keys = dict(re.findall(r'"(access_key|secret_key)": "(.*?)"', created))
    add_profile("bob", own.endpoint, keys["secret_key"], keys["access_key"])
    assert "leave out --profile" in run("user list --profile bob", 2, SOS_DATA=own.data).err


def test_sos_data_is_no_source_for_a_restore(run, own, other, tmp_path):
    run(f"backup create {tmp_path}/backup --no-encryption --data {own.data}")
    variables = {"SOS_ADMIN": f":{own.admin_port}", "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY}
    run(f"restore {tmp_path}/backup --bucket photos --into again", SOS_DATA=other.data, **variables)
    assert "again" in run(f"bucket list --data {own.data}").out


@pytest.mark.parametrize("has_endpoint", [True, False])
def test_error_of_a_role_in_the_variables_does_not_blame_the_profile(
    run, own, add_profile, tmp_path, has_endpoint
):
    add_profile("stored", own.endpoint if has_endpoint else "")
    (tmp_path / "token").write_text("x.y.z")
    variables = {
        "AWS_PROFILE": "stored",
        "AWS_ROLE_ARN": "arn:aws:iam::123456789012:role/pod",
        "AWS_WEB_IDENTITY_TOKEN_FILE": tmp_path / "token",
    }
    error = run(f"snapshot list photos --endpoint {own.endpoint}", 2, **variables).err
    assert "the role in AWS_ROLE_ARN" in error
    assert "'stored'" not in error

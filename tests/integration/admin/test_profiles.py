"""Admin commands sign with the key of an AWS profile."""

import json

import pytest

from tests.support.cluster import shell
from tests.support.cluster.identity import allow
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.operator import run_json
from tests.support.console_client import ConsoleClient

TOKEN = "a-token-that-only-reads-the-state-0123456789"
CONFIG = """
[default]
aws_access_key_id = {alice[access_key]}
aws_secret_access_key = {alice[secret_key]}
[profile alice]
aws_access_key_id = {alice[access_key]}
aws_secret_access_key = {alice[secret_key]}
[profile reader]
aws_access_key_id = {reader[access_key]}
aws_secret_access_key = {reader[secret_key]}
[profile foreign]
aws_access_key_id = elsewhere
aws_secret_access_key = of-another-store
[profile program]
credential_process = sh -c "echo run >> {folder}/runs; cat {folder}/keys.json"
[profile failing]
credential_process = sh -c "echo run >> {folder}/runs; exit 1"
[profile keyless]
region = eu-west-1
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    environment = {"SOS_ADMIN_AUTH": "all", "SOS_ADMIN_TOKEN": TOKEN}
    with Cluster(tmp_path_factory.mktemp("profiles"), count=1, environment=environment) as cluster:
        cluster.start()
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def users(node):
    return {
        "alice": run_json(node, "user", "create", "alice", "--policy", "SOSAdministrator"),
        "reader": ConsoleClient(node).sign_in().new_user("reader", allow("s3:GetObject")),
    }


@pytest.fixture
def run(node, users, tmp_path):
    (tmp_path / "config").write_text(CONFIG.format(folder=tmp_path, **users))
    output = {"Version": 1, "AccessKeyId": ROOT_ACCESS_KEY, "SecretAccessKey": ROOT_SECRET_KEY}
    (tmp_path / "keys.json").write_text(json.dumps(output))

    def run_with_profile(line, profile, *, names_admin=True, **variables):
        variables |= {"AWS_PROFILE": profile, "AWS_CONFIG_FILE": tmp_path / "config"}
        if names_admin:
            variables["SOS_ADMIN"] = f"{node.host}:{node.admin_port}"
        return shell.run(line, default_port=node.admin_port, **variables)

    return run_with_profile


def test_profile_signs_for_both_ports(run):
    for line in ("user create bob", "bucket create photos", "snapshot list photos", "status"):
        done = run(line, "alice")
        assert done.code == 0, done.err


def test_credential_process_runs_once(run, tmp_path):
    assert "alice" in run("key list", "program").out
    assert (tmp_path / "runs").read_text() == "run\n"


@pytest.mark.parametrize("profile", ["missing", "keyless", "foreign", "failing"])
def test_stray_profile_matters_only_without_another_credential(run, users, tmp_path, profile):
    own = {
        "AWS_ACCESS_KEY_ID": users["alice"]["access_key"],
        "AWS_SECRET_ACCESS_KEY": users["alice"]["secret_key"],
    }
    assert run("key list", profile, **own).code == 0
    assert run("key list", profile, SOS_ROOT_SECRET_KEY=ROOT_SECRET_KEY).code == 0
    assert run("status", profile, SOS_ADMIN_TOKEN=TOKEN).code == 0
    assert isinstance(json.loads(run("doctor --json", profile, SOS_ADMIN_TOKEN=TOKEN).out), list)
    assert not (tmp_path / "runs").exists()
    for line, code in (("key list", 2), ("status", 1)):
        done = run(line, profile)
        assert done.code == code
        assert f"the AWS profile {profile!r}" in done.err


def test_profile_and_admin_port_must_both_be_named(run):
    for done in (run("key list", ""), run("key list", "alice", names_admin=False)):
        assert done.code == 2
        assert "SOS_ADMIN and AWS_PROFILE" in done.err


def test_profile_of_the_other_store_does_not_sign(run, tmp_path):
    for line in ("mirror list", f"backup create {tmp_path}/backup --no-encryption"):
        done = run(line, "program", SOS_ADMIN_TOKEN=TOKEN)
        assert done.code == 2
        assert "the root secret key is needed" in done.err
    assert "AWS_PROFILE names the other store" in run("mirror list", "program").err
    assert not (tmp_path / "runs").exists()


def test_refusal_of_a_valid_key_starts_with_its_cause(run):
    cause, _, advice = run("key list", "reader").err.partition("(HTTP 403")
    assert "needs the permission" in cause
    assert "AWS" not in cause
    assert "signed with the AWS profile 'reader'" in advice

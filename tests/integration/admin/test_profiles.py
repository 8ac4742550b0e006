"""Admin commands sign with the key or the role of an AWS profile."""

import json
import os
import re

import click
import pytest

from sos.admin.client import perform
from sos.admin.operations.declaration import Page
from sos.admin.operations.keys import LIST_KEYS
from sos.base.errors import SosError
from sos.cli.target.resolver import Target
from tests.support.cluster import shell
from tests.support.cluster.identity import allow, aws_client, create_role, create_user, trust
from tests.support.cluster.nodes import REPOSITORY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.operator import run_json
from tests.support.console_client import ConsoleClient
from tests.support.oidc.issuer import AUDIENCE, LoopbackIssuer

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


def test_two_different_profiles_are_refused_unless_the_flag_chooses(run):
    for line in ("key list", "bucket create either", "snapshot list photos"):
        done = run(line, "alice", AWS_DEFAULT_PROFILE="reader", SOS_ROOT_SECRET_KEY=ROOT_SECRET_KEY)
        assert (done.code, "AWS_DEFAULT_PROFILE is 'reader'" in done.err) == (2, True), done
    assert run("key list --profile alice", "alice", AWS_DEFAULT_PROFILE="reader").code == 0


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


def test_flag_overrides_the_keys_of_variables_and_of_the_directory(run, node):
    root = {"AWS_ACCESS_KEY_ID": ROOT_ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": ROOT_SECRET_KEY}
    run("bucket create flagged", "alice")
    for flags, variables in (
        ("", root),
        ("", {"SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY}),
        ("", {"SOS_DATA": node.data}),
        (f"--data {node.data}", {}),
    ):
        for line in (
            "key list",
            "snapshot create flagged no",
            "key rotate-root",
            "member remove n9",
        ):
            done = run(f"{line} {flags} --profile reader", "alice", **variables)
            assert done.code != 0
            assert re.search("403|was refused|does not accept|root key|permission", done.err), (
                line,
                done.err,
            )
    assert run("mirror list --profile alice", "foreign").code == 0
    assert run("key list --profile alice", "", names_admin=False).code == 0


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("status --profile missing", "'missing' is missing"),
        ("key list --profile ''", "--profile is empty"),
        ("key list --profile keyless", "'keyless' has none"),
        ("backup list . --profile alice", "--profile does not apply to the directory"),
        ("import --from . --profile alice", "needs an endpoint in --from"),
        ("prove --local --profile alice", "give the endpoints"),
        ("bench http://127.0.0.1:1 --access-key a --profile alice", "either a profile, or"),
    ],
)
def test_flag_that_cannot_apply_is_refused(run, line, message):
    done = run(line, "alice", SOS_ROOT_SECRET_KEY=ROOT_SECRET_KEY)
    assert (done.code, message in done.err) == (2, True), done


@pytest.fixture(scope="module")
def guide_config(node, tmp_path_factory):
    """The role profiles of the guide, with what they refer to, and two more roles."""
    folder = tmp_path_factory.mktemp("roles")
    iam = aws_client(node, "iam")
    everything = allow(["s3:*", "sos:*Snapshot*"])
    bob, key = create_user(iam, "guide-bob")
    create_role(iam, "reader", trust({"AWS": bob}), everything)
    has_id = {"StringEquals": {"sts:ExternalId": "agreed"}}
    partner = create_role(iam, "partner", trust({"AWS": bob}, Condition=has_id), everything)
    with LoopbackIssuer(algorithm="ES256") as issuer:
        created = iam.create_open_id_connect_provider(Url=issuer.url, ClientIDList=[AUDIENCE])
        federated = {"Federated": created["OpenIDConnectProviderArn"]}
        is_job = {"StringEquals": {f"{issuer.host}:sub": "job", f"{issuer.host}:aud": AUDIENCE}}
        trusted = trust(federated, "sts:AssumeRoleWithWebIdentity", Condition=is_job)
        create_role(iam, "loader", trusted, everything)
        # Of all roles, only one with a web identity can administer the cluster.
        (folder / "trust.json").write_text(trusted)
        trust_flag = ("--trust", str(folder / "trust.json"))
        run_json(node, "role", "create", "chief", *trust_flag, "--policy", "SOSAdministrator")
        chief = partner.replace("/partner", "/chief")
        (folder / "token").write_text(issuer.token() + "\n")
        guide = (REPOSITORY / "docs/guides/single-sign-on.md").read_text()
        config = "".join(re.findall(r"```ini\n(\[profile .*?)```", guide, re.DOTALL))
        for printed, real in (
            ("123456789012", bob.split(":")[4]),
            ("/var/run/secrets/sos", str(folder)),
            ("http://127.0.0.1:9000", node.endpoint),
        ):
            assert printed in config
            config = config.replace(printed, real)
        (folder / "config").write_text(
            f"{config}[profile bob]\naws_access_key_id = {key['AccessKeyId']}\n"
            f"aws_secret_access_key = {key['SecretAccessKey']}\n"
            f"[profile chief]\nrole_arn = {chief}\nweb_identity_token_file = {folder}/token\n"
            f"endpoint_url = {node.endpoint}\n"
            f"[profile partner]\nrole_arn = {partner}\nsource_profile = bob\n"
            "external_id = agreed\n"
            f"duration_seconds = 900\nrole_session_name = dana\nendpoint_url = {node.endpoint}\n"
        )
        yield folder / "config"


@pytest.mark.parametrize("role", ["reader", "loader", "partner", "chief"])
def test_role_profiles_of_the_guide_work_for_both_sides(node, guide_config, role):
    def run_line(line, **variables):
        done = shell.run(
            line, default_port=node.admin_port, AWS_CONFIG_FILE=guide_config, **variables
        )
        assert done.code == 0, done
        return done.out

    run_json(node, "bucket", "create", role)
    run_line(f"snapshot create {role} by-variable", AWS_PROFILE=role)
    assert "by-variable" in run_line(f"snapshot list {role} --profile {role}")
    location = f"s3://{role}/backups --profile {role}"
    backup = run_line(f"backup create {location} --no-encryption --json", SOS_DATA=node.data)
    assert json.loads(backup)["id"] in run_line(f"backup list {location}")
    if role == "chief":
        assert "guide-bob" in run_line("user list --profile chief")
        load = "--operation head --seconds 0.1 --connections 1"
        run_line(f"bench {node.endpoint} {load} --profile chief")


def test_long_admin_command_continues_with_a_renewed_session(node, guide_config, monkeypatch):
    """A command such as `sos trace` gets its secret once, and uses it for hours."""
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_CONFIG_FILE", str(guide_config))
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", os.devnull)
    flags = {"data_flag": None, "ca": None, "token_file": None, "uses_sos_data": False}
    target = Target(admin_flags=(f":{node.admin_port}",), profile_flag="chief", **flags)
    with click.Context(click.Command("trace")):
        (admin,) = target.admins
    secret = target.profile.secret()
    perform(admin, secret, LIST_KEYS, Page())

    run_json(node, "session", "rotate-seal", "--end-sessions", "--yes")
    with pytest.raises(SosError):
        perform(admin, secret, LIST_KEYS, Page())
    monkeypatch.setattr("sos.tools.transfer.s3_keys._RENEW_INTERVAL_S", 0)
    monkeypatch.setattr("sos.tools.transfer.s3_keys._RENEW_EARLY_S", 3600)
    assert perform(admin, secret, LIST_KEYS, Page()).document["keys"]

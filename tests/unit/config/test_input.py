"""Settings give the same result however a person typed or saved them, or a clear error."""

import os
import shlex
import textwrap
from copy import replace
from pathlib import Path

import click
import pytest
from click.testing import CliRunner
from rich.console import Console

from sos.base.errors import ConfigProblems, StartRefused
from sos.cli.commands import sos
from sos.cli.target.flags import admin_option
from sos.cli.trials.demo_examples import show_endpoints
from sos.cluster.bootstrap.identity import IDENTITY_NAME
from sos.config.cluster_key import plain_key
from sos.config.loader import load
from sos.config.model import compared_settings
from sos.config.rendering import describe
from sos.host.cpu.cpu_count import usable_cpus
from sos.host.storage.volumes import mount_id
from sos.net.tls import tls_context
from sos.net.trust import verifying_context
from sos.status.doctor.diagnosis import diagnose
from tests.support.s3.tls import make_certificate

KEY = "0123456789abcdef0123"
SEEDS = "n1=h1:7000,n2=h2:7000"
ENCODINGS = ["utf-8", "utf-8-sig"]


@pytest.fixture(autouse=True)
def _scratch(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    for name in [name for name in os.environ if name.startswith("SOS_")]:
        monkeypatch.delenv(name)


def config(environment=(), file=None, **flags):
    given = {"data": "d", "name": "n1"} | {k.replace("_", "-"): v for k, v in flags.items()}
    secrets = {} if "cluster_key_file" in flags else {"SOS_CLUSTER_KEY": KEY}
    return load(given, file=file, environment=secrets | dict(environment), cores=2)


def save(name, text, encoding="utf-8"):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_bytes(text.replace("\n", "\r\n").encode(encoding))
    return name


@pytest.mark.parametrize(
    ("flag", "typed", "plain"),
    [
        ("name", " n1\r", "n1"),
        ("data", " d\r\n", "d"),
        ("data", "~/sos", "home/sos"),
        ("gateways", "\u00a03 ", "3"),
        ("memory_bytes", "1GiB", "1073741824"),
        ("memory_bytes", "1.5 gib", "1610612736"),
        ("memory_bytes", "512Mi", "536870912"),
        ("memory_bytes", "512MB", "512000000"),
        ("scrub_bytes_s", "20MiB/s", "20971520"),
        ("resync_bytes_s", "1MiB/s", "1048576"),
        ("journal_bytes", "128MiB", "134217728"),
        ("s3", ":9001", "0.0.0.0:9001"),
        ("listen", ":7000", "0.0.0.0:7000"),
        ("admin", "HTTP://[::1]:9401/", "[::1]:9401"),
        ("log_level", "DEBUG", "debug"),
        ("log_level", "Warn", "warning"),
        ("s3_compat", "MinIO", "minio"),
        ("membership_admit", "MANUAL", "manual"),
        ("s3_sigv2", "Off", "false"),
        ("s3_superset", "YES", "true"),
        ("seeds", "n1 = h1:7000\r\n  n2=h2:7000,\n", SEEDS),
        ("seeds", "\ufeffn1=h1:7000 n2=h2:7000", SEEDS),
        ("trusted_proxies", ("10.0.0.1 ::1", "10.1.0.0/16"), "10.0.0.1/32,::1/128,10.1.0.0/16"),
    ],
)
def test_typed_value_equals_its_plain_form(flag, typed, plain):
    assert config(**{flag: typed}) == config(**{flag: plain})


@pytest.mark.parametrize(
    ("flag", "typed", "message"),
    [
        ("memory_bytes", "1G", "write 1GiB or 1GB"),
        ("memory_bytes", "1.000", "whole number"),
        ("memory_bytes", "1,5GiB", "such as 512MB"),
        ("memory_bytes", "0MB", "above zero"),
        ("resync_bytes_s", "1000KB", "at least 1MiB"),
        ("journal_bytes", "1MiB", "from 64MiB to 8GiB"),
        ("journal_bytes", "9GiB", "from 64MiB to 8GiB"),
        ("s3", "https://h:9000", "--s3-tls-cert"),
        ("seeds", "n1=:7000", "expected HOST:PORT"),
        ("s3_sigv2", "maybe", "expected true or false"),
        ("s3_compat", "ceph", "expected aws or minio"),
        ("trusted_proxies", "nginx", "'nginx' is not an IP address"),
        ("trusted_proxies", "10.0.0.5/8", "10.0.0.5 for one proxy, or 10.0.0.0/8"),
        ("data", ("a", "b"), "--data is given 2 times"),
        ("data", "a,/b", "looks like a list"),
        ("data", "a /b", "looks like a list"),
        ("data", "disk{1...4}/sos", "looks like a list"),
        ("data", "http://h1/data", "looks like a URL"),
        ("data", "$HOME/sos", "nothing expanded"),
        ("data", '"/srv/sos"', "quotation marks"),
        ("data", "~no-such-user/sos", "home directory is unknown"),
        ("cluster_key_file", "/dev/zero", "larger than 1 MiB"),
    ],
)
def test_bad_value_names_the_cause(flag, typed, message):
    with pytest.raises(ConfigProblems) as caught:
        config(**{flag: typed})
    assert message in str(caught.value)
    assert os.listdir() == []


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_files_are_read_with_or_without_a_byte_order_mark(encoding, tmp_path):
    save("home/sos.toml", '[node]\nmemory_bytes = 1e9\n[log]\nlevel = "error"\n', encoding)
    expected = config(memory_bytes="1GB", log_level="error")
    assert config(file="~/sos.toml") == config({"SOS_CONFIG": "~/sos.toml\r"}) == expected

    key_file = save("key", f" {KEY} \n\n", encoding)
    assert plain_key(config(cluster_key_file=key_file).secrets.cluster_key) == KEY

    certificate, key = (
        save(f"{path.name}.saved", textwrap.indent(path.read_text(), "  "), encoding)
        for path in make_certificate(tmp_path)
    )
    assert config(s3_tls_cert=certificate, s3_tls_key=key).s3.tls_key == key
    assert tls_context(certificate, key) is not None


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be"])
@pytest.mark.parametrize("flag", ["cluster_key_file", "master_key_file", "admin_token_file"])
def test_secret_in_utf16_is_refused_instead_of_becoming_another_secret(flag, encoding):
    with pytest.raises(ConfigProblems, match="save the file as UTF-8"):
        config(**{flag: save("secret", "ab" * 32 + "\n", encoding)})


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le"])
def test_certificate_in_utf16_names_the_cause(encoding, tmp_path):
    certificate, key = make_certificate(tmp_path)
    saved = save("saved", certificate.read_text(), encoding)
    with pytest.raises(StartRefused, match="save the file as UTF-8"):
        tls_context(saved, str(key))
    with pytest.raises(OSError, match="save the file as UTF-8"):
        verifying_context(saved)


def test_bytes_between_pem_blocks_need_not_be_text(tmp_path):
    certificate, key = make_certificate(tmp_path)
    saved = save("saved", f"friendlyName: gr\u00fcn\n{certificate.read_text()}", "latin-1")
    assert tls_context(saved, str(key)) is not None
    assert verifying_context(saved).cert_store_stats()["x509"] == 1


@pytest.mark.parametrize(
    ("text", "encoding", "message"),
    [
        ("[node]\n# gr\u00fcn\n", "latin-1", "line 2 is not valid UTF-8"),
        ("[log]\nlevel = \u201cinfo\u201d\n", "utf-8", "left double quotation mark"),
        ("[node]\nmemory_bytes = 1GiB\n", "utf-8", "sizes need quotation marks"),
        ("[log]\nlevel = info\n", "utf-8", "need quotation marks"),
        ('[node]\ndata = "C:\\data"\n', "utf-8", "backslashes in 'single quotes'"),
        ('[node]\ndata = "C:\\Users"\n', "utf-8", "backslashes in 'single quotes'"),
        ("```toml\n[log]\n```\n", "utf-8", "Markdown code fence"),
        ("[Node]\nmemory-bytes = 1\n", "utf-8", "did you mean node.memory_bytes"),
    ],
)
def test_bad_file_names_the_cause(text, encoding, message):
    with pytest.raises(ConfigProblems, match=message):
        config(file=save("sos.toml", text, encoding))


def test_secrets_that_were_accepted_before_keep_their_value():
    given = {"SOS_ROOT_ACCESS_KEY": "admin\r", "SOS_ROOT_SECRET_KEY": "two words \r"}
    loaded = config(given | {"SOS_CLUSTER_KEY": KEY + "\r"})
    secrets = loaded.secrets
    assert (secrets.root_access_key, secrets.root_secret_key) == ("admin", "two words ")
    assert secrets.cluster_key == KEY + "\r"
    assert "ends with a space" in describe(loaded)
    assert "two words" not in describe(loaded)
    marked = config(cluster_key_file=save("key", KEY, "utf-8-sig"))
    assert marked.secrets.cluster_key == KEY


@pytest.mark.parametrize("literal", ["~/sos", "d\r"])
def test_existing_literal_directory_wins_with_a_warning(literal, tmp_path):
    os.makedirs(literal)
    loaded = config(data=literal)
    assert loaded.node.data == f"{tmp_path}/{literal}"
    assert "# warning: --data: using" in describe(loaded)
    again = load({}, file=save("out", describe(loaded)), environment={"SOS_CLUSTER_KEY": KEY})
    assert again.node.data == loaded.node.data


def test_only_a_new_node_refuses_a_minio_store_or_a_repeated_flag(tmp_path):
    os.makedirs("b/.minio.sys")
    arguments = ["config", "check", "--name", "n1", "--data", "a", "--data", "b"]
    repeated, minio = CliRunner().invoke(sos, arguments).exception.problems
    assert "given 2 times" in repeated
    assert "holds a MinIO store" in minio
    assert "holds a MinIO store" in str(CliRunner().invoke(sos, ["demo", "--data", "b"]).exception)
    assert os.listdir("b") == [".minio.sys"]

    Path("b", IDENTITY_NAME).touch()
    result = CliRunner().invoke(sos, arguments)
    assert f'data = "{tmp_path}/b"' in result.stdout
    assert result.stdout.count("# warning:") == 2


def test_an_existing_directory_may_have_any_name():
    os.mkdir("a,b")
    assert config(data="a,b/sos").warnings == ()


def test_kubernetes_service_variables_are_ignored_and_typos_are_not():
    injected = {}
    for service in ("SOS", "SOS_S3", "SOS_ADMIN", "SOS_S3_EU_1"):
        injected |= {
            f"{service}_SERVICE_HOST": "10.0.0.1",
            f"{service}_SERVICE_PORT": "9000",
            f"{service}_SERVICE_PORT_HTTP_API": "9000",
            f"{service}_PORT": "tcp://10.0.0.1:9000",
            **{f"{service}_PORT_9000_TCP{end}": "x" for end in ("", "_PROTO", "_PORT", "_ADDR")},
        }
    assert config(injected) == config()
    with pytest.raises(ConfigProblems, match="SOS_S3_PORT: no such setting"):
        config({"SOS_S3_PORT": "9000"})
    with pytest.raises(ConfigProblems, match="did you mean SOS_SEEDS"):
        config({"SOS_SEED": SEEDS})


def test_input_without_effect_gets_a_warning():
    assert "is ignored" in config({"\ufeffSOS_REGION": "eu"}).warnings[0]
    assert "only the last counts" in config(seeds=("n1=h1:7000", SEEDS)).warnings[0]
    assert "overrides --s3-compat" in config(s3_compat="minio", s3_superset="no").warnings[0]


@pytest.mark.parametrize("typed", ["http://127.0.0.1:9401/", ":9401", " 127.0.0.1:9401\r"])
def test_admin_address_of_a_client_command(typed):
    command = click.command()(admin_option(lambda admin: click.echo(admin)))
    assert CliRunner().invoke(command, ["--admin", typed]).stdout == "127.0.0.1:9401\n"


def test_offline_commands_expand_the_home_directory(tmp_path):
    for arguments in (["verify"], ["rejoin", "--yes"], ["recover", "--only", "n1"]):
        result = CliRunner().invoke(sos, [*arguments, "~/none\r"])
        assert f"{tmp_path}/home/none" in f"{result.output}{result.exception}"


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ({}, (True, False, "enforced")),
        ({"region": "eu", "s3_sigv2": "no"}, (False, False, "enforced")),
        ({"region": "eu", "s3_any_region": "on"}, (True, False, "enforced")),
        ({"s3_compat": "minio", "trusted_proxies": "::1 10.0.0.0/8"}, (True, True, "ignored")),
    ],
)
def test_dependent_defaults_survive_config_check(flags, expected):
    loaded = config(**flags)
    assert (loaded.s3.any_region, loaded.s3.superset, loaded.s3.new_bucket_acl) == expected
    assert config(file=save("sos.toml", describe(loaded))) == loaded


def test_doctor_compares_only_settings_that_members_report():
    def notes(*reports):
        members = [{"name": f"n{i}", "settings": one} for i, one in enumerate(reports, 1)]
        findings = diagnose({"cluster_id": "00", "node": "n1@0", "members": members})
        return [finding.what for finding in findings if "differ in" in finding.what]

    def report(**flags):
        return compared_settings(config(**flags).s3)

    released = {"--s3-domain": "", "--s3-superset": "false", "--s3-new-bucket-acl": "enforced"}
    proxies = [f"10.0.0.{number}" for number in range(40)]
    assert not notes(
        released, report(trusted_proxies=proxies), report(trusted_proxies=proxies[::-1])
    )
    assert notes(released, report(), report(s3_sigv2="off")) == [
        "the members differ in --s3-sigv2: n2 true, n3 false"
    ]
    renamed = compared_settings(replace(config().s3, kms_key_names=("my-key",)))
    assert notes(released, report(), renamed) == [
        "the members differ in the KMS key's name: n2 sos, n3 my-key"
    ]
    (note,) = notes(report(trusted_proxies=proxies), report(trusted_proxies=proxies[1:]))
    assert "n1 40 networks" in note


def test_cpu_count_heeds_affinity_and_quotas(monkeypatch):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0, 1, 2, 3})
    save("v2", "0::/pod/app\n")
    save("groups/pod/app/cpu.max", "max 100000\n")
    assert usable_cpus("groups", "v2") == usable_cpus("groups", "missing") == 4
    save("groups/pod/cpu.max", "150000 100000\n")
    assert usable_cpus("groups", "v2") == 2
    save("v1", "3:cpu,cpuacct:/docker/1\n")
    save("groups/cpu/cpu.cfs_quota_us", "50000\n")
    save("groups/cpu/cpu.cfs_period_us", "100000\n")
    assert usable_cpus("groups", "v1") == 1


def test_network_file_system_gets_a_warning(monkeypatch):
    assert config().warnings == ()
    table = save("mounts", f"{mount_id('.')} 1 0:99 / /m rw - nfs4 h:/m rw\n")
    monkeypatch.setattr("sos.host.storage.volumes._MOUNTS", Path(table))
    assert "network file system (nfs4)" in config().warnings[0]


def test_paste_lines_quote_the_secret():
    secret, console = "it's a $ecret\\", Console(soft_wrap=True)
    with console.capture() as printed:
        show_endpoints(console, [config()], access_key="admin", secret_key=secret)
    lines = printed.get().splitlines()
    export = next(line for line in lines if line.startswith("export"))
    assert f"AWS_SECRET_ACCESS_KEY={secret}" in shlex.split(export)
    assert any(f"aws_secret_access_key={secret!r}" in line for line in lines)

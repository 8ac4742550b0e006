"""The translation of MinIO's command line and variables, and secrets from files."""

import base64
import re
import socket
import subprocess
import sys
from copy import replace

import pytest

from sos.base.errors import ConfigProblems
from sos.cli.credentials import root_secret
from sos.cli.minio.kms_keys import master_keys
from sos.cli.minio_variables import Variables, root_login
from sos.cli.transfer.backup_options import read_passphrase
from sos.config.drive_paths import expand_paths
from sos.config.loader import load
from sos.net.binding import open_listener
from tests.support.s3 import minio_configuration
from tests.support.s3.minio import PROGRAM, serve_minio
from tests.support.s3.minio_configuration import ROOT
from tests.support.s3.tls import make_certificate

_no_inherited_settings = minio_configuration.no_inherited_settings
configure = minio_configuration.configure


def test_variables_become_settings(configure):
    config = configure(
        "--quiet server -json data",
        REGION_NAME="eu-1",
        DOMAIN="s3.example:9000",
        SERVER_URL="https://s3.example",
        KMS_SECRET_KEY="key:" + base64.b64encode(b"\xab" * 32).decode(),
        SERVICE_HOST="10.0.0.1",
        PORT="tcp://10.0.0.1:9000",
        PORT_9000_TCP_ADDR="10.0.0.1",
        CONSOLE_SERVICE_PORT_HTTP="9001",
        COMPRESSION_ENABLE="on",
    )
    s3 = config.s3
    assert (str(s3.listen), s3.compat, s3.region) == ("0.0.0.0:9000", "minio", "eu-1")
    assert (s3.domain, s3.public_url) == ("s3.example", "https://s3.example")
    assert (config.log.level, config.log.format) == ("warning", "json")
    assert config.secrets.master_key == "ab" * 32
    assert config.warnings == ("MINIO_COMPRESSION_ENABLE has no equivalent in SOS, and is ignored",)


def test_the_environment_file_overrides_variables_but_not_flags(configure, tmp_path):
    (tmp_path / "password").write_text("from-a-file\n")
    (tmp_path / "env").write_text(
        '# comment\nexport MINIO_VOLUMES="volume"\nMINIO_ROOT_USER=filed\n'
        'MINIO_ROOT_PASSWORD_FILE=password\nMINIO_OPTS="--address :1 --console-address :9090"\n'
    )
    config = configure("server --address :2", CONFIG_ENV_FILE="env")
    assert config.node.data == str(tmp_path / "volume")
    assert (config.s3.listen.port, config.admin.listen.port) == (2, 9090)
    assert config.secrets.root_access_key == "filed"
    assert config.secrets.root_secret_key == "from-a-file"


def test_key_command_gets_the_environment_file_without_its_secrets(configure, tmp_path):
    (tmp_path / "env").write_text(
        f"SOS_MASTER_KEY_COMMAND=sh -c 'env >{tmp_path}/seen; echo $PRINTED'\n"
        f"PRINTED={'ab' * 32}\nSOS_CLUSTER_KEY=hidden-cluster-key\nMINIO_ROOT_PASSWORD=hidden-one\n"
    )
    assert configure(CONFIG_ENV_FILE="env").secrets.master_key == "ab" * 32
    assert "hidden" not in (tmp_path / "seen").read_text()


@pytest.mark.parametrize("line", ["SSL_CERT_FILE=/ca.pem # ours", "PATH=/opt/bin:$PATH"])
def test_doubtful_variable_of_another_program_only_warns(configure, tmp_path, line):
    (tmp_path / "env").write_text(line)
    (warning,) = configure(CONFIG_ENV_FILE="env").warnings
    assert f"line 1: the value of {line.partition('=')[0]}" in warning


def test_file_with_a_whole_assignment_names_the_kms_key(configure, tmp_path):
    (tmp_path / "key").write_text(f"MINIO_KMS_SECRET_KEY=app-key:{'A' * 43}=\n")
    assert configure(KMS_SECRET_KEY_FILE="key").s3.kms_key_names == ("app-key",)


def test_only_a_file_in_cas_without_a_certificate_warns(configure, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    authorities = tmp_path / ".minio/certs/CAs"
    authorities.mkdir(parents=True)
    certificate, key = make_certificate(authorities)
    (authorities / ".gitkeep").touch()
    (authorities / "wide.crt").write_text(certificate.read_text(), encoding="utf-16")
    for flag in ("", "-S .minio/certs", "--config-dir .minio"):
        config = configure(f"server data {flag}")
        assert config.authorities == (certificate.read_text(),)
        about_key, about_wide = (text for text in config.warnings if "certs" in text.split()[0])
        assert about_key == f"{key} is ignored: it holds no PEM certificate"
        assert about_wide.endswith("save the file as UTF-8")
        assert not any("unused" in text for text in config.warnings)


def test_doubtful_environment_file_stops_only_a_new_store(configure, tmp_path, monkeypatch):
    (tmp_path / "env").write_text("MINIO_WORM: on\nMINIO_ROOT_PASSWORD=password # old\n")
    with pytest.raises(ConfigProblems, match=r"(?s)line 1 sets nothing.*line 2.*comment"):
        configure(CONFIG_ENV_FILE="env")
    (tmp_path / "data").mkdir()
    (tmp_path / "data/identity").touch()
    monkeypatch.setenv("SOS_NAME", "n1")
    config = configure(CONFIG_ENV_FILE="env")
    assert config.secrets.root_secret_key == "password # old"
    assert sum("MINIO_CONFIG_ENV_FILE" in each for each in config.warnings) == 2


@pytest.mark.parametrize("name", ["KMS_SECRET_KEY", "KMS_SECRET_KEY_FILE"])
def test_empty_kms_key_warns_unless_another_source_has_a_key(configure, monkeypatch, name):
    (warning,) = configure(**{name: ""}).warnings
    assert warning.startswith(f"MINIO_{name} is empty")
    monkeypatch.setenv("SOS_MASTER_KEY", "ab" * 32)
    assert configure(**{name: ""}).warnings == ()


def test_a_node_gets_every_master_key_for_a_rotation(configure, monkeypatch):
    keys = [bytes([number]) * 32 for number in range(3)]
    monkeypatch.setenv("SOS_MASTER_KEY", keys[2].hex())
    listed = ",".join(f"name:{base64.b64encode(key).decode()}" for key in keys[:2])
    assert configure(KMS_SECRET_KEY=listed).secrets.master_key == ",".join(map(bytes.hex, keys))


@pytest.mark.parametrize("name", ["", "schl\N{LATIN SMALL LETTER U WITH DIAERESIS}ssel", "a\nb"])
def test_a_key_name_that_no_header_can_carry_only_warns(configure, name):
    config = configure(KMS_SECRET_KEY=f"{name}:{'A' * 43}=")
    assert (config.secrets.master_key, config.s3.kms_key_names) == ("00" * 32, ("sos",))
    assert ["the name is ignored" in warning for warning in config.warnings] == [True]


def test_the_older_credentials_work(configure):
    config = configure(ROOT_USER="", ROOT_PASSWORD="", ACCESS_KEY="old", SECRET_KEY="12345678")
    assert config.secrets.root_access_key == "old"


def test_the_console_follows_its_variables(configure):
    line = "server data --console-address :9001"
    config = configure(line, BROWSER_REDIRECT_URL="https://console.example")
    assert (config.admin.auth, config.s3.console_url) == ("all", "https://console.example")
    assert "unencrypted" in config.warnings[0]
    assert configure(line, PROMETHEUS_AUTH_TYPE="public").admin.auth == "default"
    off = configure(line, BROWSER="off")
    assert (off.admin.listen.host, off.admin.console_http) == ("127.0.0.1", False)
    assert not off.s3.console_url


def test_the_certificates_serve_both_ports(configure, tmp_path):
    certificate, key = make_certificate(tmp_path)
    (tmp_path / "public.crt").symlink_to(certificate)
    with pytest.raises(ConfigProblems, match=r"private\.key: no such file"):
        configure("server data -S .")
    (tmp_path / "private.key").symlink_to(key)
    config = configure("server data -S . --console-address :9001")
    assert config.s3.tls_cert == config.admin.tls_cert == str(tmp_path / "public.crt")


@pytest.mark.parametrize(
    ("directories", "variables", "message"),
    [
        ("data", dict.fromkeys(ROOT, ""), "MINIO_ROOT_USER and MINIO_ROOT_PASSWORD"),
        ("data", {"ROOT_PASSWORD": "hunter2"}, "MINIO_ROOT_PASSWORD: expected at least 8"),
        ("data", {"ROOT_PASSWORD": "", "ROOT_PASSWORD_FILE": "missing"}, "PASSWORD_FILE missing"),
        ("data", {"KMS_SECRET_KEY_FILE": "missing"}, "MINIO_KMS_SECRET_KEY_FILE missing"),
        ("data", {**dict.fromkeys(ROOT, ""), "CONFIG_ENV_FILE": "typo"}, "typo does not exist"),
        ("data", {"AUDIT_WEBHOOK_ENABLE_A": "on"}, "weaken security"),
        ("data", {"INTERFACE": "lo"}, "IP address in --address"),
        ("data", {"KMS_SECRET_KEY": "key:hunter2"}, "expected NAME:KEY"),
        ("data", {"KMS_AUTO_ENCRYPTION": "on"}, "needs MINIO_KMS_SECRET_KEY"),
        ("data", {"KMS_KES_API_KEY": "hunter2"}, "weaken security"),
        ("data", {"API_ROOT_ACCESS": "off"}, "weaken security"),
        ("data", {"BROWSER": "of"}, "expected on or off"),
        ("data", {"KMS_AUTO_ENCRYPTION": "onn"}, "expected on or off"),
        ("data", {"API_ROOT_ACCESS": "f"}, "weaken security"),
        ("data", {"ROOT_USER": "!operator:"}, "MINIO_ROOT_USER: expected"),
        ("data", {"ROOT_USER": "a,b"}, "MINIO_ROOT_USER: expected"),
        ("", {}, "give the data directory"),
        ("data{4...1}", {}, "lower number"),
        ("http://minio{1...4}", {}, "directory after the host"),
        ("old", {}, "sos import"),
    ],
)
def test_a_refusal_names_its_cause_and_writes_nothing(
    configure, tmp_path, directories, variables, message
):
    (tmp_path / "old/.minio.sys").mkdir(parents=True)
    with pytest.raises(ConfigProblems, match=message) as refusal:
        configure(f"server {directories}", **variables)
    assert "hunter2" not in str(refusal.value)
    assert [path.name for path in tmp_path.rglob("*")] == ["old", ".minio.sys"]


@pytest.mark.skipif(not PROGRAM.exists(), reason="run scripts/clients.py --install")
def test_every_flag_in_the_real_help_is_accepted_or_refused_with_advice(configure, tmp_path):
    environment = {"HOME": str(tmp_path), "MINIO_UPDATE": "off"}
    text = subprocess.check_output([PROGRAM, "server", "--help"], env=environment, text=True)
    flags = dict(re.findall(r"(?m)(?:^  |, )(--?\w[\w-]*)( value)?", text))
    assert {"--address", "-S", "--sftp"} < flags.keys()
    for flag, takes_value in flags.items():
        line = f"server data {flag} {':1' if takes_value else ''}"
        if flag in ("--config", "--help", "-h"):
            expected = "on the command line" if takes_value else "--certs-dir"
            # click keeps the help option of a command's first context, which other tests make.
            command = [sys.executable, "-m", "sos", "minio", *line.split()]
            done = subprocess.run(command, capture_output=True, text=True, check=False)
            assert expected in done.stdout + done.stderr
        else:
            assert configure(line) != configure(), f"{flag} has no effect and no warning"


def test_warning_about_ldap_names_the_recipe(configure):
    warnings = configure(IDENTITY_LDAP_SERVER_ADDR="ldap.test").warnings
    assert any("'LDAP through Keycloak' in the manual" in warning for warning in warnings)


def test_harmless_settings_only_warn(configure):
    config = configure(
        "-C old --compat server data --quiet=true --json=false --ftp a=1 --ftp b=2",
        AUDIT_WEBHOOK_ENABLE="off",
        AUDIT_WEBHOOK_ENDPOINT="http://audit.test",
        IDENTITY_OPENID_CLIENT_ID="app",
        ROOT_PASSWORD_FILE="typo",
    )
    for word in ("--config-dir", "--compat", "--ftp", "ENDPOINT", "sos issuer", "typo"):
        assert any(word in warning for warning in config.warnings)


def test_the_defaults_of_minios_image_apply(configure, tmp_path, monkeypatch):
    monkeypatch.setattr("sos.cli.minio_variables._SECRETS_DIRECTORY", str(tmp_path))
    assert configure() == configure(
        ACCESS_KEY_FILE="access_key",
        ROOT_PASSWORD_FILE="secret_key",
        KMS_SECRET_KEY_FILE="kms_master_key",
        CONFIG_ENV_FILE="config.env",
    )
    for name in ("access_key", "secret_key"):
        (tmp_path / name).write_text(f"my-{name}\n")
    assert configure(DEFAULT_SECRETS="on").secrets.root_secret_key == "minio123"
    (tmp_path / "kms_master_key").write_text(f"key:{'A' * 43}=")
    secrets = configure(DEFAULT_SECRETS="on", **dict.fromkeys(ROOT, "")).secrets
    assert (secrets.root_secret_key, secrets.master_key) == ("my-secret_key", "00" * 32)


@pytest.mark.parametrize("text", ["of another program", f"key:{'A' * 43}="])
def test_unnamed_secrets_change_no_keys(tmp_path, monkeypatch, text):
    monkeypatch.setattr("sos.cli.minio_variables._SECRETS_DIRECTORY", str(tmp_path))
    for name in ("access_key", "secret_key", "kms_master_key"):
        (tmp_path / name).write_text(text)
    own_keys = {"SOS_MASTER_KEY_FILE": "own", "SOS_ROOT_ACCESS_KEY": "own"}
    for variables in map(Variables, ({}, {"MINIO_DEFAULT_SECRETS": "on", **own_keys})):
        assert (master_keys(variables), *root_login(variables)) == ("", "", "")
        assert not variables.problems


def write_pem(path):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("-----BEGIN CERTIFICATE-----\n")


@pytest.mark.parametrize("has_store", [False, True])
@pytest.mark.parametrize(
    "name", ["tls.crt", "ca.key", "cert", "example.com/public.crt", "live/a.example/fullchain.pem"]
)
def test_certificates_under_other_names_do_not_lead_to_http(
    configure, tmp_path, monkeypatch, name, has_store
):
    monkeypatch.setattr("sos.cli.minio.translation.has_store", lambda _: has_store)
    monkeypatch.setenv("HOME", str(tmp_path))
    write_pem(tmp_path / ".minio/certs" / name)
    for flag in ("", "-S .minio/certs", "--config-dir .minio"):
        with pytest.raises(ConfigProblems, match=f"{name}, but HTTPS needs.*rename.*For HTTP,"):
            configure(f"server data {flag}")


@pytest.mark.parametrize("names", [[], ["CAs/company.crt"], ["ca.crt", "rootCA.pem"]])
def test_a_directory_without_server_certificates_leads_to_http(configure, tmp_path, names):
    (tmp_path / "certs").mkdir()
    (tmp_path / "certs/.gitkeep").touch()
    for name in names:
        write_pem(tmp_path / "certs" / name)
    assert not configure("server data -S certs").s3.tls_cert


def test_certificates_may_have_any_name_if_every_public_port_has_https(
    configure, tmp_path, monkeypatch
):
    certificate, key = map(str, make_certificate(tmp_path))
    for port, flag in (("S3", ""), ("ADMIN", "--console-address :9001")):
        with pytest.raises(ConfigProblems, match="HTTPS needs"):
            configure(f"server data -S . {flag}")
        monkeypatch.setenv(f"SOS_{port}_TLS_CERT", certificate)
        monkeypatch.setenv(f"SOS_{port}_TLS_KEY", key)
        assert configure(f"server data -S . {flag}").s3.tls_cert == certificate


def test_only_an_address_without_a_host_includes_ipv6(configure):
    assert configure("server data --console-address :9001").dual_stack_ports == (9000, 9001)
    assert configure("server data --address 0.0.0.0:9000").dual_stack_ports == ()


def test_a_range_can_be_hexadecimal():
    assert expand_paths(["d{09...0b}"]) == ["d09", "d0a", "d0b"]


def test_serve_warns_about_minio_credentials(tmp_path):
    config = load({"data": str(tmp_path)}, environment={"MINIO_ROOT_USER": "minio"})
    assert config.warnings == ("MINIO_ROOT_USER is ignored: only `sos minio server` reads it",)


def test_nodes_and_commands_read_secrets_from_files(tmp_path, monkeypatch):
    (tmp_path / "secret").write_text("from-a-file\r\n")
    for name in ("ROOT_ACCESS_KEY", "ROOT_SECRET_KEY", "BACKUP_PASSPHRASE"):
        monkeypatch.setenv(f"SOS_{name}_FILE", str(tmp_path / "secret"))
    secrets = load({"data": str(tmp_path)}).secrets
    assert secrets.root_access_key == secrets.root_secret_key == "from-a-file"
    assert root_secret(None) == read_passphrase(None) == "from-a-file"
    monkeypatch.setenv("SOS_ROOT_SECRET_KEY", "another-secret")
    with pytest.raises(ConfigProblems, match="give one of them"):
        load({"data": str(tmp_path)})


@pytest.mark.parametrize(
    ("flags", "port"),
    [
        ("--address :9301", 9303),
        ("--address 127.0.0.1:9300 --console-address :9304", 9306),
        ("--address 127.0.0.2:9301", 9300),
    ],
)
def test_default_node_ports_avoid_the_public_ports(configure, flags, port):
    node = configure(f"server data {flags}").node

    assert (node.listen.port, node.blob_listen.port) == (port, port + 1)


UNUSABLE = {
    "SITE_REGION": "eu.west",
    "REGION_NAME": '"us-east-1"',
    "DOMAIN": "https://s3.test",
    "SERVER_URL": "http://user:hunter2@127.0.0.1:1",
    "BROWSER_REDIRECT": "never",
    "BROWSER_REDIRECT_URL": "console.test",
    "DEFAULT_BUCKETS": "site:pubic",
}
UNUSUAL = {
    "SITE_REGION": "Home_Lab",
    "DOMAIN": "my_host.test,*.s3.test",
    "SERVER_URL": "http://127.0.0.1:1//",
    "BROWSER": "F",
    "AUDIT_WEBHOOK_ENABLE": "f",
    "KMS_SECRET_KEY": f"key:{'A' * 20}\n{'A' * 23}=",
    "NOTIFY_WEBHOOK_ENABLE": "t",
    "NOTIFY_WEBHOOK_ENDPOINT": "http://127.0.0.1:1/new files",
}
GO_FLAGS = "--quiet=1 -json=False --compat=true"


@pytest.mark.skipif(not PROGRAM.exists(), reason="run scripts/clients.py --install")
@pytest.mark.parametrize("variables", [UNUSABLE, UNUSUAL])
def test_real_minio_starts_with_the_odd_values(tmp_path, variables):
    settings = {f"MINIO_{name}": text for name, text in variables.items()}
    with serve_minio(tmp_path, settings, flags=GO_FLAGS.split()):
        assert (tmp_path / "drive/.minio.sys/format.json").exists()


@pytest.mark.parametrize("name", UNUSABLE)
def test_an_unusable_value_causes_only_a_warning(configure, name):
    config = configure(**{name: UNUSABLE[name]})
    (warning,) = config.warnings
    assert warning.startswith(f"MINIO_{name} ")
    assert "hunter2" not in warning
    assert replace(config, warnings=()) == configure()


def test_unusual_values_take_effect(configure, tmp_path):
    (tmp_path / "empty").touch()
    config = configure(f"server data {GO_FLAGS} --S=certs", ROOT_USER_FILE="empty", **UNUSUAL)
    assert (config.s3.region, config.s3.domain) == ("Home_Lab", "my_host.test")
    assert config.s3.public_url == "http://127.0.0.1:1"
    assert (config.log.level, config.log.format) == ("warning", "auto")
    assert (config.secrets.root_access_key, config.secrets.master_key) == ("minio", "00" * 32)
    assert config.provisioning.webhooks[0].url == "http://127.0.0.1:1/new%20files"
    assert any("--certs-dir certs " in warning for warning in config.warnings)


def test_port_zero_is_one_free_port_for_the_whole_start(configure):
    line = "server data --address 127.0.0.1"
    assert configure(line).s3.listen.port == configure(f"{line}:0").s3.listen.port != 9000
    assert configure("server data --console-address :0").admin.listen.port != 9400


def test_port_zero_stays_free_until_the_server_listens(configure):
    address = configure("server data --address 127.0.0.1:0").s3.listen
    with socket.socket() as client, pytest.raises(OSError, match="in use"):
        client.bind((address.host, address.port))
    open_listener(address, purpose="S3", flag="--address").close()


def test_the_default_admin_port_avoids_the_s3_port(configure):
    assert str(configure("server data --address :9400").admin.listen) == "127.0.0.1:9401"

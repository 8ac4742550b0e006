"""A profile gives the keys that botocore gives, and asks the same STS endpoint for its roles."""

import asyncio
import json
import os
import random
import select
import socket
import ssl
from contextlib import contextmanager

import botocore.session
import pytest
from botocore.exceptions import BotoCoreError

from sos.base.errors import StartRefused
from sos.tools.transfer import s3_keys
from sos.tools.transfer.pooled_transport import PooledTransport
from sos.tools.transfer.s3_settings import settings_from_environment
from tests.support.s3.sts import loopback_sts
from tests.support.s3.tls import make_signed_certificate
from tests.support.seeds import seed_of

PROFILES = ("default", "one", "two")
ROLE = "arn:aws:iam::123456789012:role/"
KEYS = "aws_access_key_id = a\naws_secret_access_key = hidden\n"
ROLE_PROFILE = f"[profile base]\n{KEYS}[profile p]\nrole_arn = {ROLE}p\n"


@pytest.fixture
def sts():
    with loopback_sts() as server:
        yield server


def random_keys(generator, label):
    keys = {"aws_access_key_id": f"{label}-key", "aws_secret_access_key": f"{label}-secret"}
    token = generator.choice([None, None, "aws_session_token", "aws_security_token"])
    return keys | ({token: f"{label}-token"} if token else {})


def random_profile(generator, name, folder, sts):
    """Return its sections in the config and the credentials file. Each has a loopback endpoint."""

    def sometimes(share, settings):
        return settings if generator.random() < share else {}

    output = {"Version": 1, "AccessKeyId": f"{name}-process", "SecretAccessKey": "printed"}
    (folder / f"{name}.json").write_text(json.dumps(output))
    (folder / f"{name}.token").write_text(f"{name}-web-token")
    config = {"region": f"region-{name}", "endpoint_url": f"{sts.url}/{name}"}
    config |= sometimes(0.3, {"services": "mine"})
    config |= sometimes(0.4, random_keys(generator, f"{name}-config"))
    credentials = sometimes(0.3, random_keys(generator, f"{name}-file"))
    program = sometimes(0.3, {"credential_process": f"cat {folder}/{name}.json"})
    role = {"role_arn": ROLE + name}
    role |= sometimes(0.75, {"source_profile": generator.choice(PROFILES)})
    role |= sometimes(0.15, {"credential_source": "Environment"})
    role |= sometimes(0.2, {"web_identity_token_file": folder / f"{name}.token"})
    role |= sometimes(0.3, {"external_id": f"{name}-id &="})
    role |= sometimes(0.3, {"duration_seconds": 1800})
    role |= sometimes(0.3, {"role_session_name": f"{name}-session"})
    for settings in (program, sometimes(0.5, role)):
        generator.choice([config, config, credentials]).update(settings)
    return config, credentials


def section(heading, settings):
    lines = "".join(f"{name} = {text}\n" for name, text in settings.items())
    return f"[{heading}]\n{lines}" if settings else ""


def random_setup(generator, folder, sts):
    """Write both files, and return the variables and the explicit profile."""
    config = (
        f"[services mine]\ns3 =\n  endpoint_url = {sts.url}/only-s3\n"
        f"sts =\n  endpoint_url = {sts.url}/only-sts\n"
    )
    credentials = ""
    for name in PROFILES:
        in_config, in_credentials = random_profile(generator, name, folder, sts)
        config += section(name if name == "default" else f"profile {name}", in_config)
        credentials += section(name, in_credentials)
    (folder / "config").write_text(config)
    (folder / "credentials").write_text(credentials)
    explicit = generator.choice([None, None, *PROFILES])
    variables = {
        "HOME": folder,
        "BOTO_CONFIG": os.devnull,
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": folder / "config",
        "AWS_SHARED_CREDENTIALS_FILE": folder / "credentials",
    }
    for share, more in (
        (0.6, {"AWS_PROFILE": generator.choice(PROFILES)}),
        (0.3, {"AWS_ACCESS_KEY_ID": "variable-key", "AWS_SECRET_ACCESS_KEY": "variable-secret"}),
        (0.2, {"AWS_SESSION_TOKEN": "variable-token"}),
        (0.1, {"AWS_WEB_IDENTITY_TOKEN_FILE": folder / "one.token", "AWS_ROLE_ARN": ROLE + "pod"}),
        (0.2, {"AWS_ENDPOINT_URL_STS": f"{sts.url}/variable-sts"}),
        (0.2, {"AWS_ENDPOINT_URL_S3": f"{sts.url}/variable-s3"}),
        # Unlike in botocore, the endpoint of an explicit profile overrides this variable.
        (0 if explicit else 0.3, {"AWS_ENDPOINT_URL": f"{sts.url}/variable"}),
    ):
        if generator.random() < share:
            variables |= more
    return {name: str(text) for name, text in variables.items()}, explicit


@contextmanager
def only_variables(variables):
    with pytest.MonkeyPatch.context() as patch:
        for name in list(os.environ):
            if name.startswith("AWS_") or name.lower().endswith("_proxy"):
                patch.delenv(name)
        for name, text in variables.items():
            patch.setenv(name, text)
        yield


def keys_of_botocore(explicit):
    try:
        found = botocore.session.Session(profile=explicit).get_credentials()
        keys = found and found.get_frozen_credentials()
    except BotoCoreError:
        return None
    return keys and (keys.access_key, keys.secret_key, keys.token or "")


def keys_of_sos(explicit):
    try:
        settings = settings_from_environment(
            None, os.environ, profile_flag=explicit or "", transport=PooledTransport
        )
        keys = asyncio.run(settings.keys.load())
    except StartRefused:
        return None
    return keys.credentials.access_key, keys.credentials.secret_key, keys.session_token


@pytest.mark.parametrize("case", range(2))
def test_random_profiles_give_the_keys_and_sts_calls_of_botocore(case, sts, tmp_path):
    generator = random.Random(seed_of(case))
    calls_count = 0
    for _ in range(40):
        variables, explicit = random_setup(generator, tmp_path, sts)
        files = [(tmp_path / name).read_text() for name in ("config", "credentials")]
        outcomes = []
        for load in (keys_of_botocore, keys_of_sos):
            sts.calls = []
            with only_variables(variables):
                outcomes.append((load(explicit), sts.calls))
        assert outcomes[1] == outcomes[0], "\n".join([*files, str(variables), str(explicit)])
        calls_count += len(sts.calls)
    assert calls_count


def source_of(tmp_path, config, store="http://127.0.0.1:1", **variables):
    (tmp_path / "config").write_text(config)
    variables |= {"HOME": str(tmp_path), "AWS_CONFIG_FILE": str(tmp_path / "config")}
    return settings_from_environment(
        store, variables, profile_flag="p", transport=PooledTransport
    ).keys


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ("source_profile = p", "Infinite loop.*p"),
        ("source_profile = q\n[profile q]\nrole_arn = r\nsource_profile = p", "loop.*'p', 'q'"),
        ("source_profile = absent", "absent.*does not exist"),
        ("source_profile = q\n[profile q]\nregion = r", "q.*must have credentials"),
        ("source_profile = q\n[profile q]\nsso_session = s", "sso_session.*CLI 2.*--profile q"),
        ("source_profile = base\nmfa_serial = m", "mfa_serial.*CLI 2.*--profile p"),
        ("source_profile = base\ncredential_source = Environment", "both source_profile and"),
        ("source_profile = base\nduration_seconds = 1h", "give a number"),
        (f"source_profile = q\n[profile q]\n{KEYS}aws_session_token = a\n  hidden", "control char"),
        ("source_profile = base\nregion = a b", "not a region"),
        ("credential_source = Ec2InstanceMetadata", "does not support"),
        ("credential_source = EcsContainer", "does not support"),
        ("credential_source = Environment", "set AWS_ACCESS_KEY_ID"),
        ("web_identity_token_file = /missing", "cannot read the web identity token"),
    ],
)
def test_bad_role_is_refused_before_any_request(sts, tmp_path, settings, message):
    with pytest.raises(StartRefused, match=message) as raised:
        asyncio.run(source_of(tmp_path, ROLE_PROFILE + settings, AWS_ENDPOINT_URL=sts.url).load())
    assert sts.calls == []
    assert "hidden" not in str(raised.value)


@pytest.mark.parametrize(
    ("settings", "has_keys"),
    [
        ("[profile p]\nregion = r", False),
        (f"{ROLE_PROFILE}credential_source = Ec2InstanceMetadata", False),
        (f"{ROLE_PROFILE}credential_source = EcsContainer", False),
        (f"{ROLE_PROFILE}source_profile = base\ndefaults_mode = auto", True),
    ],
)
def test_no_metadata_service_is_contacted(sts, tmp_path, monkeypatch, settings, has_keys):
    other_hosts = []
    look_up = socket.getaddrinfo

    def only_loopback(host, *arguments, **options):
        """A session that ignores the variables below must not reach the real address."""
        if host != "127.0.0.1":
            other_hosts.append(host)
            raise socket.gaierror
        return look_up(host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", only_loopback)
    (tmp_path / "config").write_text(settings)
    with socket.create_server(("127.0.0.1", 0)) as metadata:
        url = f"http://127.0.0.1:{metadata.getsockname()[1]}"
        variables = {
            "HOME": str(tmp_path),
            "AWS_CONFIG_FILE": str(tmp_path / "config"),
            "AWS_PROFILE": "p",
            "AWS_DEFAULTS_MODE": "auto",
            "AWS_ENDPOINT_URL": sts.url,
            "AWS_EC2_METADATA_SERVICE_ENDPOINT": url,
            "AWS_CONTAINER_CREDENTIALS_FULL_URI": url,
        }
        with only_variables(variables):
            assert bool(keys_of_sos(None)) == has_keys
        assert select.select([metadata], [], [], 0)[0] == other_hosts == []


@pytest.mark.parametrize("region", ["eu-west-1", "my_region.1"])
def test_role_is_signed_for_the_region_of_the_profile(sts, tmp_path, region):
    config = f"{ROLE_PROFILE}source_profile = base\nregion = {region}"
    asyncio.run(source_of(tmp_path, config, AWS_ENDPOINT_URL=sts.url).load())
    assert sts.calls[0]["signer"] == ("a", f"{region}/sts/aws4_request")


def test_sts_has_the_trusted_authorities_of_the_store(tmp_path, monkeypatch):
    authority, *pair = make_signed_certificate(tmp_path, "sts.test", is_strict=False)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*pair)
    with loopback_sts(tls) as sts:
        config = f"{ROLE_PROFILE}source_profile = base\nendpoint_url = {sts.url}"
        with pytest.raises(StartRefused, match="set AWS_CA_BUNDLE"):
            asyncio.run(source_of(tmp_path, config).load())
        asyncio.run(source_of(tmp_path, f"{config}\nca_bundle = {authority}").load())
        monkeypatch.setenv("SSL_CERT_FILE", str(authority))
        asyncio.run(source_of(tmp_path, config).load())
    assert len(sts.calls) == 2


def test_role_is_assumed_through_the_proxy(sts, tmp_path):
    config = f"{ROLE_PROFILE}source_profile = base\nendpoint_url = http://127.0.0.1:1/sts"
    asyncio.run(source_of(tmp_path, config, http_proxy=sts.url).load())
    assert sts.calls[0]["path"] == "http://127.0.0.1:1/sts"


def test_unreachable_sts_is_named(tmp_path):
    with loopback_sts() as stopped:
        config = f"{ROLE_PROFILE}source_profile = base\nendpoint_url = {stopped.url}"
    with pytest.raises(StartRefused, match=f"no answer from {stopped.url}"):
        asyncio.run(source_of(tmp_path, config).load())


@pytest.mark.parametrize(
    "settings", ["", "services = s\n[services s]\ns3 =\n  endpoint_url = {url}"]
)
def test_role_of_another_store_than_aws_needs_an_sts_endpoint(sts, tmp_path, settings):
    config = f"{ROLE_PROFILE}source_profile = base\n{settings.format(url=sts.url)}"
    with pytest.raises(StartRefused, match="no STS endpoint is given"):
        source_of(tmp_path, config, sts.url, AWS_ENDPOINT_URL_S3=sts.url)


def test_endpoint_of_an_explicit_profile_overrides_the_general_variable(sts, tmp_path):
    config = f"{ROLE_PROFILE}source_profile = base\nendpoint_url = {sts.url}/own"
    asyncio.run(source_of(tmp_path, config, AWS_ENDPOINT_URL=f"{sts.url}/stale").load())
    assert [call["path"] for call in sts.calls] == ["/own"]


@pytest.mark.parametrize(
    ("reply", "message"),
    [
        ((403, "<Code>AccessDenied</Code><Message>No.</Message>"), "No .*AccessDenied.*the key a"),
        ((307, ""), "307"),
        ((200, "<html>hidden</html>"), "sent no valid keys"),
        ((200, "<AssumeRoleResponse/>"), "sent no valid keys"),
    ],
)
def test_bad_reply_is_neither_repeated_nor_followed(sts, tmp_path, reply, message):
    sts.replies = [reply]
    source = source_of(tmp_path, f"{ROLE_PROFILE}source_profile = base", AWS_ENDPOINT_URL=sts.url)
    with pytest.raises(StartRefused, match=f"cannot assume the role.*'p'.*{message}") as raised:
        asyncio.run(source.load())
    assert len(sts.calls) == 1
    assert "hidden" not in str(raised.value)


def test_session_is_renewed_with_the_newest_token_despite_an_outage(sts, tmp_path, monkeypatch):
    monkeypatch.setattr(s3_keys, "_RENEW_INTERVAL_S", 0)
    config = f"{ROLE_PROFILE}web_identity_token_file = {tmp_path}/token"
    cache = s3_keys.KeyCache(source_of(tmp_path, config, AWS_ENDPOINT_URL=sts.url))

    def keys_after_offering(token, year):
        (tmp_path / "token").write_text(f"{token}\n")
        sts.expiry_year = year
        return asyncio.run(cache.current())

    expiring = keys_after_offering("first", 2000)
    sts.replies = [(503, "<!DOCTYPE html><p>Back soon")]
    renewed = keys_after_offering("second", 2999)
    assert expiring != renewed == keys_after_offering("third", 2999)
    assert sts.calls[-1]["WebIdentityToken"] == "second"

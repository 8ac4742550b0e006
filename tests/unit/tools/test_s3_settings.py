"""Profiles, keys, proxies and addressing of the tools' S3 client. No test opens a connection."""

import asyncio
import json
from datetime import UTC, datetime, timedelta

import pytest

from sos.base.errors import StartRefused
from sos.host.process.running import is_alive
from sos.shared.signer import Credentials
from sos.tools.transfer import s3_keys
from sos.tools.transfer.pooled_transport import PooledTransport
from sos.tools.transfer.s3_replies import CredentialsExpired
from sos.tools.transfer.s3_settings import settings_from_environment
from tests.support.waiting import wait

KEYS = {"AWS_ACCESS_KEY_ID": "access", "AWS_SECRET_ACCESS_KEY": "secret"}
CONFIG = """\
[default]
region = other
[profile "old store"]
region = eu-west-3
services = mine
s3 =
  addressing_style = virtual
[services mine]
s3 =
  endpoint_url = http://store.test
"""


@pytest.fixture
def aws(tmp_path):
    (tmp_path / ".aws").mkdir()
    return tmp_path / ".aws"


def settings_in(aws, endpoint="http://store.test", **variables):
    return settings_from_environment(
        endpoint, {"HOME": str(aws.parent), **variables}, transport=PooledTransport
    )


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_profile_supplies_what_the_variables_lack(aws, encoding, newline):
    (aws / "config").write_text(CONFIG, encoding, newline=newline)
    keys = "[old store]\r\naws_access_key_id = a \r\naws_secret_access_key = s%#=\t\r\n"
    (aws / "credentials").write_text(keys, encoding)

    settings = settings_in(aws, None, AWS_PROFILE="old store")
    assert settings.region == "eu-west-3"
    assert settings.locate("r", "b", "k") == ("http", "b.store.test", "/k")
    assert asyncio.run(settings.keys.load()).credentials == Credentials("a", "s%#=")

    settings = settings_in(aws, AWS_PROFILE="old store", AWS_REGION="r", **KEYS)
    assert settings.region == "r"
    assert asyncio.run(settings.keys.load()).credentials.access_key == "access"
    assert settings_in(aws, **KEYS).region == "us-east-1"


@pytest.mark.parametrize(
    ("config", "message"),
    [
        ("[p]\nregion = r", "'p' is missing"),
        ("hidden", "line 1 must follow"),
        ("[profile p]\nhidden", "line 2 is not"),
        ("[profile p]\nregion = r", "no keys"),
        ("[profile p]\naws_access_key_id = a", "missing: aws_secret_access_key"),
        ("[profile p]\naddressing_style = dns", "path or virtual"),
        ("[profile p]\nrole_arn = r\naws_access_key_id = a", "missing: source_profile"),
        ("[profile p]\nsso_session = s", "export-credentials --profile p"),
        ("[profile p]\ncredential_process = /missing hidden", "cannot be run"),
        ("[profile p]\ncredential_process = 'hidden", "cannot run"),
        ("[profile p]\ncredential_process = false", "exited with 1"),
        ("[profile p]\ncredential_process = echo hidden", "no valid keys"),
        ("[profile p]\ncredential_process = echo []", "no valid keys"),
        ("[profile p]\nlogin_session = s\naws_access_key_id = a", "login_session"),
        ("[profile p]\ncredential_process = yes", "printed more than"),
    ],
)
def test_bad_profile_is_refused_without_quoting_secrets(aws, config, message):
    (aws / "config").write_text(config)
    with pytest.raises(StartRefused, match=message) as raised:
        asyncio.run(settings_in(aws, AWS_PROFILE="p").keys.load())
    assert "hidden" not in str(raised.value)


@pytest.mark.parametrize("variables", [{}, KEYS])
@pytest.mark.parametrize("file", ["config", "credentials"])
@pytest.mark.parametrize("encoding", ["cp1252", "utf-16"])
def test_file_in_another_encoding_is_refused(aws, encoding, file, variables):
    (aws / "config").write_text(CONFIG)
    (aws / file).write_text(f"# Büro\n{CONFIG}", encoding)
    with pytest.raises(StartRefused, match=f"{file}: .*save .* as UTF-8"):
        settings_in(aws, AWS_PROFILE="old store", **variables)


@pytest.mark.parametrize("variables", [{}, KEYS])
def test_two_different_profiles_are_refused(aws, variables):
    (aws / "config").write_text(f"{CONFIG}[profile p]\nregion = own\ncredential_process = true")
    variables = variables | {"AWS_PROFILE": "p"}
    with pytest.raises(StartRefused, match=r"AWS_PROFILE.*'p'.*AWS_DEFAULT_PROFILE.*'old store'"):
        settings_in(aws, AWS_DEFAULT_PROFILE="old store", **variables)
    for same in ("p", "p\r", ""):
        assert settings_in(aws, AWS_DEFAULT_PROFILE=same, **variables).region == "own"


@pytest.mark.parametrize(
    ("variable", "setting", "is_ignored"),
    [("True", "false", True), ("", "true", True), ("false", "true", False)],
)
@pytest.mark.parametrize("more", [{}, {"AWS_ENDPOINT_URL_S3": "http://store.test"}])
def test_configured_endpoints_can_be_ignored(aws, variable, setting, is_ignored, more):
    (aws / "config").write_text(
        "[profile p]\ncredential_process = true\nendpoint_url = http://store.test\n"
        f"ignore_configured_endpoint_urls = {setting}"
    )
    variables = more | {"AWS_PROFILE": "p", "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": variable}
    assert settings_in(aws, "http://flag.test", **variables).endpoint == "http://flag.test"
    if is_ignored:
        with pytest.raises(StartRefused, match="AWS_IGNORE_CONFIGURED_ENDPOINT_URLS"):
            settings_in(aws, None, **variables)
    else:
        assert settings_in(aws, None, **variables).endpoint == "http://store.test"


def keys_that_expire(aws, expiration, encoding="utf-8"):
    keys = {"Version": 1, "AccessKeyId": "a", "SecretAccessKey": "s", "Expiration": expiration}
    (aws / "output").write_text(json.dumps(keys), encoding)
    (aws / "config").write_text(f"[default]\ncredential_process = cat {aws}/output")
    return asyncio.run(settings_in(aws).keys.load())


@pytest.mark.parametrize(
    "expiration",
    [
        *("2035-01-09T12:00:00Z", "2035-01-09T12:00+00:00", "2035-01-09T13+01", "20350109T120000Z"),
        *("2035-01-09T07:00:00,000000000-0500", "2035-W02-2T12:00Z", "2035-009T12:00Z"),
        *("2035-01-08T24:00-12:00", "2035-01-09T12:00:00UTC", "2035-01-09 12:00:00 UTC"),
        *("2035-W02-2T12:00UTC", "2035-01-09 12:00:00 +0000 UTC", "Tue Jan  9 12:00:00 UTC 2035"),
    ],
)
def test_expiration_of_a_process_may_have_any_form(aws, expiration):
    expected = datetime(2035, 1, 9, 12, tzinfo=UTC)
    assert keys_that_expire(aws, expiration).expires_s == expected.timestamp()


def test_process_may_print_a_byte_order_mark(aws):
    assert keys_that_expire(aws, None, "utf-8-sig").credentials == Credentials("a", "s")


def test_process_runs_once_for_short_lived_keys_and_can_prompt(aws, capfd):
    keys_that_expire(aws, f"{datetime.now(UTC) + timedelta(minutes=1):%FT%TZ}")
    command = f"sh -c 'echo Code: >&2; cat {aws}/output'"
    (aws / "config").write_text(f"[default]\ncredential_process = {command}")
    source = settings_in(aws).keys
    assert source.runs_program
    assert capfd.readouterr().err == ""
    asyncio.run(source.load())
    assert capfd.readouterr().err == "Code:\n"


def test_waiting_process_does_not_block_the_loop_and_ends_with_the_command(aws):
    command = f"sh -c 'echo $$ >{aws}/new; mv {aws}/new {aws}/pid; exec sleep 600'"
    (aws / "config").write_text(f"[default]\ncredential_process = {command}")

    async def cancel_load():
        loading = asyncio.create_task(settings_in(aws).keys.load())
        while not (aws / "pid").exists():  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        loading.cancel()

    asyncio.run(cancel_load())
    wait(lambda: not is_alive(int((aws / "pid").read_text())))


def test_expiration_without_a_zone_is_local_time(aws):
    expected = datetime(2035, 1, 9, 12).astimezone()
    assert keys_that_expire(aws, "2035-01-09T12:00").expires_s == expected.timestamp()


@pytest.mark.parametrize("expiration", ["soon", "2035-13-40T12:00Z", "9" * 30, ["2035"]])
def test_expiration_that_is_no_time_is_refused(aws, expiration):
    with pytest.raises(StartRefused, match="Expiration"):
        keys_that_expire(aws, expiration)


def test_process_is_run_again_before_and_after_expiry(aws, monkeypatch):
    monkeypatch.setattr(s3_keys, "_RENEW_INTERVAL_S", 0)
    (aws / "config").write_text(f"[default]\ncredential_process = cat '{aws}/out put'")
    cache = s3_keys.KeyCache(settings_in(aws).keys)

    async def token_after_offering(token, year):
        keys = {"Version": 1, "AccessKeyId": "a", "SecretAccessKey": "s", "SessionToken": token}
        (aws / "out put").write_text(json.dumps(keys | {"Expiration": f"{year}-01-01T00:00:00Z"}))
        return (await cache.current()).session_token

    async def run():
        assert await token_after_offering("first", 2000) == "first"
        assert await token_after_offering("second", 2999) == "second"
        assert await token_after_offering("third", 2999) == "second"
        rejected = await cache.current()
        await asyncio.gather(*(cache.replace(rejected, "refused") for _ in range(3)))
        assert (await cache.current()).session_token == "third"
        (aws / "out put").unlink()
        with pytest.raises(CredentialsExpired, match="exited with 1"):
            await cache.replace(await cache.current(), "refused")

    asyncio.run(run())


@pytest.mark.parametrize(
    ("endpoint", "style", "bucket", "expected"),
    [
        ("https://s.test/v1/s3/", "", "b", "s.test/v1/s3/b/k"),
        ("https://s.test:9/v1", "virtual", "b", "b.s.test:9/v1/k"),
        ("https://s.test", "virtual", "a.b", "s.test/a.b/k"),
        ("http://s.test", "virtual", "a.b", "a.b.s.test/k"),
        ("http://s.test", "virtual", "a/b", "s.test/a%2Fb/k"),
        ("http://[::1]:9", "virtual", "b", "[::1]:9/b/k"),
    ],
)
def test_addressing(endpoint, style, bucket, expected):
    settings = settings_from_environment(
        endpoint, KEYS | {"AWS_S3_ADDRESSING_STYLE": style}, transport=PooledTransport
    )
    assert "".join(settings.locate("r", bucket, "k")[1:]) == expected


@pytest.mark.parametrize(
    ("endpoint", "no_proxy", "is_direct"),
    [
        ("http://a.store.test", "other, .store.test", True),
        ("http://astore.test", "store.test", False),
        ("http://store.test:9", "store.test:9", True),
        ("http://store.test:9", "store.test:8", False),
        ("http://192.0.2.7", "192.0.2.0/24", True),
        ("http://store.test", "*", True),
        ("https://store.test", "", True),
        ("http://localhost:9", "", True),
    ],
)
def test_choice_of_proxy(endpoint, no_proxy, is_direct):
    environ = KEYS | {"HTTP_PROXY": "proxy.test:3128", "no_proxy": no_proxy}
    assert (
        settings_from_environment(endpoint, environ, transport=PooledTransport).proxy is None
    ) == is_direct


def test_socks_proxy_is_refused():
    with pytest.raises(StartRefused, match="http_proxy does not name an HTTP proxy"):
        settings_from_environment(
            "http://store.test", KEYS | {"http_proxy": "socks5://p.test"}, transport=PooledTransport
        )

"""Profiles, keys, proxies and addressing of the tools' S3 client. No test opens a connection."""

import asyncio
import json

import pytest

from sos.base.errors import StartRefused
from sos.shared.signer import Credentials
from sos.tools.transfer import s3_keys
from sos.tools.transfer.pooled_transport import PooledTransport
from sos.tools.transfer.s3_replies import CredentialsExpired
from sos.tools.transfer.s3_settings import settings_from_environment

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
def test_profile_supplies_what_the_variables_lack(aws, encoding):
    (aws / "config").write_text(CONFIG, encoding)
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
        ("[profile p]\naws_access_key_id = a", "incomplete"),
        ("[profile p]\naddressing_style = dns", "path or virtual"),
        ("[profile p]\nrole_arn = r\naws_access_key_id = a", "one of source_profile"),
        ("[profile p]\nsso_session = s", "export-credentials --profile p"),
        ("[profile p]\ncredential_process = /missing hidden", "cannot run"),
        ("[profile p]\ncredential_process = 'hidden", "cannot run"),
        ("[profile p]\ncredential_process = false", "exit code 1"),
        ("[profile p]\ncredential_process = echo hidden", "no valid keys"),
        ("[profile p]\ncredential_process = yes", "printed over"),
    ],
)
def test_bad_profile_is_refused_without_quoting_secrets(aws, config, message):
    (aws / "config").write_text(config)
    with pytest.raises(StartRefused, match=message) as raised:
        asyncio.run(settings_in(aws, AWS_PROFILE="p").keys.load())
    assert "hidden" not in str(raised.value)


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
        with pytest.raises(CredentialsExpired, match="exit code 1"):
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

"""The console's rules that depend on time, or on addresses that a test cannot connect from."""

import asyncio
from types import SimpleNamespace

import pytest

from sos.config import parsers
from sos.console import sessions
from sos.console.call import Call
from sos.console.origin import OriginPolicy
from sos.console.responses import ConsoleError
from sos.console.s3_client import S3Reply
from sos.console.sessions import Sessions, SignInLimit
from sos.console.share import s3_endpoint
from sos.console.uploads import ABANDONED_AFTER_S, Upload, UploadTracker
from sos.net.address import Address
from sos.s3.http.proxies import Origin
from sos.shared.signer import Credentials
from tests.support.clock import ManualClock

KEY = Credentials("key", "secret")


def browser(address="127.0.0.1", host="localhost:9400", *, is_http_1_0=False):
    policy = OriginPolicy((), listen_host="0.0.0.0")
    return policy.identify(Origin(address, "http"), {"host": host}, is_http_1_0=is_http_1_0)


@pytest.mark.parametrize("address", ["127.0.0.1", "::1", "::ffff:127.0.0.1"])
@pytest.mark.parametrize("host", ["localhost", "[::1]:9400", "127.0.0.1:9400", "n1.localhost:80"])
def test_loopback_may_sign_in(address, host):
    assert browser(address, host).sign_in_refusal == ""


def test_refusal_says_what_to_do():
    assert "network_mode: host" in browser("172.17.0.1").sign_in_refusal
    assert "ssh -L" in browser("192.0.2.1", "192.0.2.2:9400").sign_in_refusal
    assert "proxy" in browser(is_http_1_0=True).sign_in_refusal


def test_session_ends_when_idle_and_when_old():
    clock = ManualClock()
    table = Sessions(clock)
    idle, busy = table.start(KEY), table.start(KEY)
    for _ in range(sessions.SESSION_S_MAX // 3600 - 1):
        clock.advance(3600)
        assert table.use(busy.id) is busy
    assert table.use(idle.id) is None
    clock.advance(3600)
    assert table.use(busy.id) is None


def test_one_key_cannot_displace_the_sessions_of_another():
    table = Sessions(ManualClock())
    other = table.start(Credentials("other", "secret"))
    flood = [table.start(KEY) for _ in range(sessions.SESSIONS_MAX + 5)]
    assert table.is_open(other)
    assert sum(map(table.is_open, flood)) == sessions.SESSIONS_MAX - 1


def test_sign_in_limit_counts_failures_of_an_ipv6_network_and_recovers():
    clock = ManualClock()
    limit = SignInLimit(clock)
    for _ in range(3 * sessions.SIGN_IN_BURST):
        limit.take("2001:db8::1")
        limit.refund("2001:db8::1")
    for number in range(sessions.SIGN_IN_BURST):
        limit.take(f"2001:db8::{number}")
    with pytest.raises(ConsoleError, match="Try again in 6 s"):
        limit.take("2001:db8::ffff")
    clock.advance(sessions.SIGN_IN_INTERVAL_S)
    limit.take("2001:db8::ffff")


def test_sign_in_limit_remembers_a_bounded_number_of_clients():
    limit = SignInLimit(ManualClock())
    for _ in range(sessions.SIGN_IN_BURST):
        limit.take("192.0.2.1")
    for number in range(sessions.CLIENTS_MAX):
        limit.take(f"10.0.{number // 256}.{number % 256}")
    limit.take("192.0.2.1")


def test_upload_is_aborted_once_its_tab_has_gone(tmp_path):
    statuses, aborted = [503, 204], []

    async def fetch(caller, request):
        aborted.append((request.method, request.key, dict(request.query)))
        return S3Reply(status=statuses.pop(0), body=b"")

    clock = ManualClock()
    table = Sessions(clock)
    tracker = UploadTracker(table, SimpleNamespace(fetch=fetch), None, clock, directory=tmp_path)
    call = Call(raw=None, browser=browser(), session=table.start(KEY))
    with tracker.activity(call):
        tracker.add(call.session, Upload("bucket", "key", "id"))
        clock.advance(2 * ABANDONED_AFTER_S)  # a slow part
        asyncio.run(tracker.abort_abandoned())
    clock.advance(ABANDONED_AFTER_S - 1)
    asyncio.run(tracker.abort_abandoned())
    assert not aborted
    clock.advance(1)
    for _ in range(3):
        asyncio.run(tracker.abort_abandoned())
    assert aborted == [("DELETE", "key", {"uploadId": "id"})] * 2


def test_link_takes_the_browsers_host_if_s3_listens_everywhere():
    config = SimpleNamespace(public_url="", tls_cert="a.pem", listen=Address(host="::", port=9000))
    assert s3_endpoint(config, browser(host="192.0.2.2:9400")) == ("https", "192.0.2.2", 9000)


@pytest.mark.parametrize(
    "url", ["s3.test", "ftp://s3.test", "https://s3.test/s3", "http://a:0", "http://[:]", "/"]
)
def test_public_url_must_be_an_origin(url):
    with pytest.raises(ValueError):  # noqa: PT011 - the message depends on the mistake
        parsers.PUBLIC_URL.parse(url)

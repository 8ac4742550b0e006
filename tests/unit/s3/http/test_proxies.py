"""Tests how the client's address and scheme are read from forwarding headers."""

import pytest

from sos.s3.errors import AccessDenied
from sos.s3.http.proxies import TrustedProxies

PROXIES = TrustedProxies(["10.0.0.0/24", "fd00::/64", "::ffff:172.16.0.0/112"])
FOR, PROTO, FORWARDED = "x-forwarded-for", "x-forwarded-proto", "forwarded"


def client(headers, peer="10.0.0.1", scheme="http"):
    return PROXIES.client_behind(peer, scheme, headers)


@pytest.mark.parametrize("peer", ["10.0.1.1", "fd01::1", "fe80::1%eth0", ""])
def test_headers_of_other_peers_are_ignored(peer):
    assert client({FOR: "192.0.2.1", PROTO: "https", FORWARDED: "malformed"}, peer) is None


@pytest.mark.parametrize("peer", ["10.0.0.1", "fd00::1", "::ffff:10.0.0.1", "172.16.3.4"])
def test_trusted_peer_is_the_client_unless_it_names_another(peer):
    assert client({}, peer) is None
    assert client({FOR: "192.0.2.1"}, peer) == ("192.0.2.1", "http")


@pytest.mark.parametrize(
    ("nodes", "address"),
    [
        (["198.51.100.1", "192.0.2.1"], "192.0.2.1"),
        (["10.0.0.9", "192.0.2.1", "10.0.0.2", "[fd00::2]"], "192.0.2.1"),
        (["nonsense"] * 100 + ["192.0.2.1"], "192.0.2.1"),
        (["10.0.0.3", "10.0.0.2"], "10.0.0.3"),
        (["192.0.2.1:4711", "::ffff:10.0.0.2"], "192.0.2.1"),
        (["[::ffff:c000:201]:_port"], "192.0.2.1"),
        (["[2001:DB8:0::1]:4711"], "2001:db8::1"),
        (["fe80::1%eth0"], "fe80::1"),
        (["192.0.2.1", "unknown"], ""),
        (["192.0.2.1", "_hidden", "10.0.0.2"], ""),
    ],
)
def test_client_is_the_rightmost_untrusted_hop(nodes, address):
    assert client({FOR: ", ".join(nodes)}).address == address
    assert client({FORWARDED: ",".join(f'For="{node}"' for node in nodes)}).address == address


@pytest.mark.parametrize(
    ("headers", "expected"),
    [
        ({PROTO: "HTTPS"}, ("10.0.0.1", "https")),
        ({FOR: "192.0.2.1,,", PROTO: "https, http"}, ("192.0.2.1", "http")),
        ({FOR: "192.0.2.1", PROTO: "junk, https"}, ("192.0.2.1", "https")),
        ({FOR: "192.0.2.1, 10.0.0.2", PROTO: "https"}, ("192.0.2.1", "https")),
        ({FOR: "192.0.2.1, 10.0.0.2", PROTO: "http, https"}, ("192.0.2.1", "http")),
        ({FORWARDED: "for=192.0.2.1;proto=https, for=10.0.0.2;proto=http"}, ("192.0.2.1", "https")),
        ({FORWARDED: "for=10.0.0.9;proto=https, for=192.0.2.1"}, ("192.0.2.1", "http")),
        ({FORWARDED: 'for="10.0.0.9, for=192.0.2.1; host="a;b:1"'}, ("192.0.2.1", "http")),
        ({FORWARDED: "for=192.0.2.1, proto=https, for=10.0.0.2"}, ("", "https")),
        ({FORWARDED: "proto=https"}, ("10.0.0.1", "https")),
        (
            {FORWARDED: "for=192.0.2.1;proto=https", FOR: "192.0.2.1", PROTO: "https"},
            ("192.0.2.1", "https"),
        ),
        # The client adds the family that the proxy does not set.
        ({FOR: "192.0.2.1", FORWARDED: "for=192.0.2.1;proto=https"}, ("192.0.2.1", "http")),
        ({FORWARDED: "for=192.0.2.1;proto=http", PROTO: "https"}, ("192.0.2.1", "http")),
    ],
)
def test_scheme_comes_from_trusted_hops_only(headers, expected):
    assert client(headers) == expected


def test_scheme_of_the_connection_counts_only_if_the_proxy_names_none():
    assert client({FOR: "192.0.2.1"}, scheme="https").scheme == "https"
    assert client({PROTO: "http"}, scheme="https").scheme == "http"


@pytest.mark.parametrize(
    ("headers", "message"),
    [
        *[
            ({FOR: f"192.0.2.1, {node}"}, "X-Forwarded-For")
            for node in ("host.test", "192.0.2", "010.0.0.1", "10.0.0.0/8", "[::1", "1" * 5000)
        ],
        ({FOR: ",".join(["10.0.0.2"] * 33)}, "more than 32 hops"),
        ({PROTO: "ftp"}, "X-Forwarded-Proto"),
        *[
            ({FORWARDED: value}, "The Forwarded header")
            for value in (
                "192.0.2.1",
                "for=",
                'for=""',
                'for="192.0.2.1',
                "for=_a;for=_b",
                "proto=x",
            )
        ],
        ({FORWARDED: 'for=192.0.2.1;host="a,for=10.0.0.9;x=\\"b"'}, "The Forwarded header"),
        ({FOR: "192.0.2.1", FORWARDED: "for=198.51.100.1"}, "different clients"),
        ({FOR: "192.0.2.1", FORWARDED: "for=unknown"}, "different clients"),
    ],
)
def test_malformed_or_contradictory_headers_are_refused(headers, message):
    with pytest.raises(AccessDenied, match=message):
        client(headers)

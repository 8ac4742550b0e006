"""Token verification and the key cache, against an issuer on loopback."""

import asyncio
import base64
import json
import warnings

import pytest

from sos.base.reporting.metrics import Metrics
from sos.iam.oidc import fetch, issuers
from sos.iam.oidc.issuers import Issuer, Issuers, IssuerUnavailable, check_issuer
from sos.iam.oidc.tokens import TokenExpired, TokenRefused, parse_token, verify
from tests.support.clock import ManualClock
from tests.support.oidc.issuer import AUDIENCE, DISCOVERY_PATH, KEYS_PATH, LoopbackIssuer
from tests.support.s3.tls import make_signed_certificate

NOW = ManualClock().wall_ms() // 1000


class Verifier:
    def __init__(self, runner):
        self.run = runner.run
        self.clock = ManualClock()
        self.metrics = Metrics()
        self.issuers = Issuers(self.clock, self.metrics)

    def issuer(self, algorithm="ES256", **options):
        return LoopbackIssuer(
            algorithm=algorithm, now=lambda: self.clock.wall_ms() / 1000, **options
        )

    def verifying(self, issuer, token, ca_pem=""):
        registered = Issuer(issuer.url, ca_pem)
        return verify(parse_token(token), registered, [AUDIENCE], self.issuers, self.clock)

    def verify(self, issuer, token, ca_pem=""):
        return self.run(self.verifying(issuer, token, ca_pem))

    def failures(self):
        [[*_, [[_, count]]]] = self.metrics.samples()
        return count


@pytest.fixture
def verifier():
    with asyncio.Runner() as runner:
        yield Verifier(runner)


@pytest.fixture
def issuer(verifier):
    with verifier.issuer() as started:
        yield started


def with_part(token, index, document):
    parts = token.split(".")
    parts[index] = base64.urlsafe_b64encode(json.dumps(document).encode()).decode().rstrip("=")
    return ".".join(parts)


@pytest.mark.parametrize("algorithm", ["RS256", "PS384", "ES256"])
def test_workload_tokens_are_accepted(verifier, algorithm):
    with verifier.issuer(algorithm) as issuer:
        pod = verifier.verify(issuer, issuer.kubernetes_token(aud=["other", AUDIENCE]) + "\n")
        job = verifier.verify(issuer, issuer.github_token(realm={"roles": ["a", 1, "b"]}))
    assert (pod.subject, pod.audiences) == ("system:serviceaccount:data:loader", (AUDIENCE,))
    assert job.values("repository") == ("example/app",)
    assert job.values("realm.roles") == ("a", "b")
    assert job.values("ref.missing") == ()
    assert issuer.requests == [DISCOVERY_PATH, KEYS_PATH]


def test_each_refusal_names_its_check(verifier, issuer):
    """P41: malformed, forged, foreign and expired tokens."""
    good = issuer.token()
    for token, reason in [
        ("", "not a signed JWT"),
        ("a.b.c", "header is not valid"),
        ("a" * 20_001, "longer than 20000"),
        (with_part(good, 0, {"alg": "none"}), "algorithm 'none'"),
        (with_part(good, 0, {"alg": "HS256"}), "algorithm 'HS256'"),
        (with_part(good, 0, {"alg": "RS256"}), "no RS256 signing key"),
        (with_part(good, 0, {"alg": "ES256", "crit": ["b64"]}), "critical extensions"),
        (with_part(good, 0, {"alg": "ES256", "b64": False, "jwk": 1}), "signature"),
        (with_part(good, 1, []), "payload is not valid"),
        (with_part(good, 1, parse_token(good).claims | {"sub": "x"}), "signature does not match"),
        (good.rpartition(".")[0] + ".", "signature"),
        (issuer.token(header={"kid": "other"}), "key with the id 'other'"),
        (issuer.token(iss=issuer.url + "/other"), "token's issuer"),
        (issuer.token(aud="other"), "audience 'other'"),
        (issuer.token(aud=[]), "audience"),
        (issuer.token(sub=None), "`sub`"),
        (issuer.token(exp=None), "`exp`"),
        (issuer.token(exp=10**400), "exp"),
        (issuer.token(nbf=NOW + 61), "not valid for another 61 s"),
        (issuer.token(iat=NOW + 61), "not valid for another 61 s"),
    ]:
        with pytest.raises(TokenRefused, match=reason):
            verifier.verify(issuer, token)
    with pytest.raises(TokenExpired, match="expired 5 s ago"):
        verifier.verify(issuer, issuer.token(exp=NOW - 5))


@pytest.mark.parametrize("keeps_id", [False, True])
def test_rotated_key_is_fetched_at_once(verifier, issuer, keeps_id):
    verifier.verify(issuer, issuer.token())
    issuer.rotate(key_id=issuer.keys[0].kid if keeps_id else None)
    assert verifier.verify(issuer, issuer.token()).subject == "job"


def test_withdrawn_key_stops_working(verifier, issuer):
    token = issuer.token()
    verifier.verify(issuer, token)
    issuer.rotate()
    verifier.clock.advance(issuers.FRESH_S)
    with pytest.raises(TokenRefused, match="no ES256 signing key"):
        verifier.verify(issuer, token)


def test_concurrent_tokens_share_a_fetch_and_unknown_keys_are_rate_limited(verifier, issuer):
    async def many():
        await asyncio.gather(*(verifier.verifying(issuer, issuer.token()) for _ in range(20)))

    verifier.run(many())
    assert issuer.requests.count(KEYS_PATH) == 1
    for number in range(20):
        with pytest.raises(TokenRefused):
            verifier.verify(issuer, issuer.token(header={"kid": str(number)}))
    assert issuer.requests.count(KEYS_PATH) == issuers.FETCH_BURST
    issuer.rotate()
    verifier.clock.advance(issuers.FETCH_INTERVAL_S)
    assert verifier.verify(issuer, issuer.token()).subject == "job"


def test_known_keys_outlast_an_outage_for_a_day(verifier, issuer):
    verifier.verify(issuer, issuer.token())
    issuer.is_down = True
    verifier.clock.advance(issuers.FRESH_S)
    verifier.verify(issuer, issuer.token())
    assert verifier.failures() == 1
    issuer.answering.clear()
    verifier.verify(issuer, issuer.token())
    assert verifier.failures() == 1  # The token has not waited for the hanging attempt.
    issuer.answering.set()
    verifier.clock.advance(issuers.STALE_S_MAX)
    with pytest.raises(IssuerUnavailable, match="HTTP 503"):
        verifier.verify(issuer, issuer.token())
    issuer.is_down = False
    assert verifier.verify(issuer, issuer.token()).subject == "job"


def test_past_outage_does_not_keep_a_withdrawn_key_working(verifier, issuer):
    token = issuer.token()
    verifier.verify(issuer, token)
    issuer.is_down = True
    verifier.clock.advance(issuers.FRESH_S)
    verifier.verify(issuer, token)
    issuer.is_down = False
    issuer.rotate()
    verifier.clock.advance(issuers.FRESH_S)
    with pytest.raises(TokenRefused, match="no ES256 signing key"):
        verifier.verify(issuer, token)


def test_unusable_answers_are_reported(verifier, issuer, monkeypatch):
    for response, reason in [
        ((302, {"Location": issuer.url + "/moved"}, b""), "redirects are not followed"),
        ((200, {}, b" " * 300_000), "larger than"),
        ((200, {}, b"<html>"), "not valid"),
        ((200, {}, json.dumps({"keys": [{}] * 101}).encode()), "more than 100 keys"),
    ]:
        issuer.responses[KEYS_PATH] = response
        verifier.clock.advance(issuers.FETCH_INTERVAL_S)
        with pytest.raises(IssuerUnavailable, match=reason):
            verifier.verify(issuer, issuer.token())
    assert "/moved" not in issuer.requests
    issuer.discovery["issuer"] += "/other"
    with pytest.raises(IssuerUnavailable, match="calls itself"):
        verifier.verify(issuer, issuer.token())
    issuer.answering.clear()
    monkeypatch.setattr(fetch, "REQUEST_S_MAX", 0.05)
    with pytest.raises(IssuerUnavailable, match="no response within"):
        verifier.verify(issuer, issuer.token())


def test_https_issuer_needs_its_ca_and_cannot_refer_to_plain_http(verifier, issuer, tmp_path):
    authority, *tls = make_signed_certificate(tmp_path, "issuer.test")
    with verifier.issuer(tls=tls) as private:
        with pytest.raises(IssuerUnavailable, match="certificate is not trusted"):
            verifier.verify(private, private.token())
        assert verifier.verify(private, private.token(), authority.read_text()).subject == "job"
        private.discovery["jwks_uri"] = issuer.url + KEYS_PATH
        with pytest.raises(IssuerUnavailable, match="not an HTTPS URL"):
            verifier.verify(private, issuer.token(iss=private.url), authority.read_text())
    assert issuer.requests == []


def test_registration_checks_the_url_and_the_ca():
    for url in ("https://id.test/realms/a/", "http://localhost:1", "http://[::1]:1"):
        check_issuer(Issuer(url))
    for url in (
        "id.test",
        "http://id.test",
        "https://a@id.test",
        "https://id.test?a",
        "https://:x",
    ):
        with pytest.raises(ValueError, match="must start with https"):
            check_issuer(Issuer(url))
    for ca_pem in ("text", " ", "é"):
        with pytest.raises(ValueError, match="PEM"):
            check_issuer(Issuer("https://id.test", ca_pem))


def test_eddsa_signature_is_checked(verifier):
    with verifier.issuer("EdDSA") as issuer:
        with warnings.catch_warnings(action="ignore"):
            token = issuer.token()
        assert verifier.verify(issuer, token).subject == "job"
        altered = with_part(token, 1, {**parse_token(token).claims, "sub": "other"})
        with pytest.raises(TokenRefused, match="does not match"):
            verifier.verify(issuer, altered)


def test_only_google_may_omit_its_scheme():
    assert Issuer("https://accounts.google.com").is_named("accounts.google.com")
    assert not Issuer("https://id.test").is_named("id.test")


def test_allowing_http_does_not_let_an_https_issuer_downgrade():
    issuers.check_endpoint(Issuer("http://id.test", allows_http=True), "http://id.test/keys")
    with pytest.raises(IssuerUnavailable, match="not an HTTPS URL"):
        issuers.check_endpoint(Issuer("https://id.test", allows_http=True), "http://id.test/keys")

"""Verifies ID tokens (OpenID Connect Core 1.0, section 3.1.3.7). Each refusal names its check."""

import base64
import re
import warnings
from collections.abc import Collection, Mapping
from typing import Annotated, Any, Final

import msgspec

from sos.base.errors import SosError
from sos.base.text.redaction import repr_without
from sos.base.timing.clock import Clock
from sos.iam.oidc.issuers import CHOOSE_A_KEY, Issuer, Issuers
from sos.shared.oidc import TOKEN_CHARS_MAX, Jwk, parse_keys

CLOCK_SKEW_S_MAX: Final = 60  # by which an issuer's clock may be ahead
# With a symmetric algorithm, anyone could sign with the key that the issuer publishes.
ALGORITHMS: Final = (
    *(f"{kind}{bits}" for kind in ("RS", "PS", "ES") for bits in (256, 384, 512)),
    "EdDSA",
)
_KEY_TYPES: Final = {"RS": "RSA", "PS": "RSA", "ES": "EC", "Ed": "OKP"}
_RSA_MODULUS_CHARS_MIN: Final = 342  # 2,048 bits in base64
_COMPACT: Final = re.compile(r"([\w-]+)\.([\w-]+)\.[\w-]*", re.ASCII)

_Time = Annotated[float, msgspec.Meta(ge=0, le=1e12)]


class TokenRefused(SosError):
    """A token has failed the check that the message names."""


class TokenExpired(TokenRefused):
    """A token is authentic, but has expired."""


class _Header(msgspec.Struct, frozen=True):
    alg: str
    kid: str | None = None
    crit: tuple[str, ...] = ()


class _StandardClaims(msgspec.Struct, frozen=True):
    iss: Annotated[str, msgspec.Meta(min_length=1, max_length=255)]
    sub: Annotated[str, msgspec.Meta(min_length=1, max_length=255)]
    exp: _Time
    aud: str | tuple[str, ...] = ()
    nbf: _Time = 0
    iat: _Time = 0


class UnverifiedToken(msgspec.Struct, frozen=True, kw_only=True):
    """A well-formed token. Use ``issuer`` only to look up a registered issuer."""

    text: str
    header: _Header
    standard: _StandardClaims
    claims: Mapping[str, Any]

    __repr__ = repr_without("text")

    @property
    def issuer(self) -> str:
        return self.standard.iss

    @property
    def audiences(self) -> list[str]:
        aud = self.standard.aud
        return [aud] if isinstance(aud, str) else list(aud)


class WebIdentity(msgspec.Struct, frozen=True, kw_only=True):
    """What a verified token says."""

    subject: str
    audiences: tuple[str, ...]  # those of the token that are registered; never empty
    claims: Mapping[str, Any]
    user_info_names: Mapping[str, str] = {}  # No policy sees these.

    def claim(self, name: str) -> object:
        """Return a claim, or None. Dots select a nested claim, as in ``realm_access.roles``."""
        value: object = self.claims
        for part in [name] if name in self.claims else name.split("."):
            value = value.get(part) if isinstance(value, Mapping) else None
        return value

    def values(self, name: str) -> tuple[str, ...]:
        """Return the strings of a claim, which may be one string or a list."""
        value = self.claim(name)
        items = value if isinstance(value, list) else [value]
        return tuple(item for item in items if isinstance(item, str))


def parse_token(text: str, algorithms: Collection[str] = ALGORITHMS) -> UnverifiedToken:
    """Make the checks that need no issuer. Raises: TokenRefused."""
    if len(text) > TOKEN_CHARS_MAX:
        raise TokenRefused(f"The token is longer than {TOKEN_CHARS_MAX} characters.")
    found = _COMPACT.fullmatch(text.strip())  # SDKs send a token file with its final newline.
    if found is None:
        raise TokenRefused("The token is not a signed JWT: three base64url parts, joined by dots.")
    header = _decode(found[1], _Header, "header")
    if header.alg not in algorithms:
        raise TokenRefused(
            f"The token's algorithm {header.alg!r:.40} is not one of {', '.join(algorithms)}. "
            + CHOOSE_A_KEY
        )
    if header.crit:
        raise TokenRefused("The token's header has critical extensions, which are not supported.")
    return UnverifiedToken(
        text=found[0],
        header=header,
        standard=_decode(found[2], _StandardClaims, "payload"),
        claims=_decode(found[2], dict[str, Any], "payload"),
    )


async def verify(
    token: UnverifiedToken,
    issuer: Issuer,
    audiences: Collection[str],
    issuers: Issuers,
    clock: Clock,
) -> WebIdentity:
    """Check issuer, signature, lifetime and audience. Raises: TokenRefused, IssuerUnavailable."""
    check_name(token, issuer)
    if issuer.keys:
        check_signature(token, parse_keys(issuer.keys))
    else:
        try:
            check_signature(token, (await issuers.cached(issuer)).keys)
        except TokenRefused:
            # The issuer may have rotated its key. Some issuers keep the key's id when they do.
            check_signature(token, (await issuers.refreshed(issuer)).keys)
    check_lifetime(token, clock)
    return identity_for(token, issuer, audiences)


def check_name(token: UnverifiedToken, issuer: Issuer) -> None:
    if not issuer.is_named(token.issuer):
        raise TokenRefused(f"The token's issuer {token.issuer!r} is not {issuer.url}.")


def check_lifetime(token: UnverifiedToken, clock: Clock) -> None:
    claims = token.standard
    now_s = clock.wall_ms() / 1000
    if now_s >= claims.exp:
        raise TokenExpired(f"The token expired {now_s - claims.exp:.0f} s ago.")
    if (early_s := max(claims.nbf, claims.iat) - now_s) > CLOCK_SKEW_S_MAX:
        raise TokenRefused(f"The token is not valid for another {early_s:.0f} s. Check the clocks.")


def check_client(token: UnverifiedToken, client_id: str) -> None:
    """Check that a sign-in's ID token was issued to the console's client. Raises: TokenRefused.

    This also applies if the issuer is configured to accept ``azp`` in place of the audience.
    """
    if client_id not in token.audiences:
        raise TokenRefused(f"This is no ID token for {client_id!r}: it has another audience.")
    if token.claims.get("azp") not in (None, client_id):
        raise TokenRefused("The token was issued to another client (azp).")


def identity_for(token: UnverifiedToken, issuer: Issuer, audiences: Collection[str]) -> WebIdentity:
    """Check the audience of a token that has passed the other checks. Raises: TokenRefused."""
    named = token.audiences
    azp = token.claims.get("azp")
    if issuer.accepts_azp and isinstance(azp, str):
        named.append(azp)
    matched = tuple(audience for audience in dict.fromkeys(named) if audience in audiences)
    if not matched:
        problem = (
            f"The token's audience {', '.join(named)!r:.300} is not registered for its issuer."
        )
        if isinstance(azp, str) and azp in audiences:
            problem += f" Its client (azp) {azp!r} counts only for an issuer with --accept-azp."
        raise TokenRefused(problem)
    return WebIdentity(subject=token.standard.sub, audiences=matched, claims=token.claims)


def _decode[Document](part: str, kind: type[Document], name: str) -> Document:
    try:
        return msgspec.json.decode(base64.urlsafe_b64decode(part), type=kind)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise TokenRefused(f"The token's {name} is not valid: {error}.") from error


def check_signature(token: UnverifiedToken, published: list[Jwk]) -> None:
    header = token.header
    keys = [key for key in published if _is_candidate(key, header)]
    if not keys:
        raise TokenRefused(
            f"The issuer publishes no {header.alg} signing key with the id {header.kid!r:.100}, "
            "or its --keys-file is out of date."
        )
    if header.kid is None and len(keys) > 1:
        raise TokenRefused("The token's header names no key (kid), and the issuer has several.")
    if not any(_is_signed_by(token, key) for key in keys):
        raise TokenRefused("The token's signature does not match the issuer's key.")


def _is_candidate(key: Jwk, header: _Header) -> bool:
    return (
        header.kid in (None, key.get("kid"))
        and key.get("kty") == _KEY_TYPES[header.alg[:2]]
        and key.get("alg") in (None, header.alg)
        and key.get("use") in (None, "sig")
    )


def _is_signed_by(token: UnverifiedToken, key: Jwk) -> bool:
    # Imported on first use, because most nodes never see a token.
    from joserfc import jwk, jws
    from joserfc.errors import BadSignatureError, JoseError, SecurityWarning

    if key["kty"] == "RSA" and len(str(key.get("n"))) < _RSA_MODULUS_CHARS_MIN:
        raise TokenRefused("The issuer's RSA key is shorter than 2,048 bits.")
    registry = jws.JWSRegistry(algorithms=ALGORITHMS, strict_check_header=False)
    registry.max_header_length = TOKEN_CHARS_MAX  # A header may carry a certificate chain.
    public: Jwk = {name: key[name] for name in ("kty", "n", "e", "crv", "x", "y") if name in key}
    try:
        # joserfc warns that RFC 9864 has renamed EdDSA, but issuers still use that name.
        with warnings.catch_warnings(action="ignore", category=SecurityWarning):
            jws.deserialize_compact(token.text, jwk.import_key(public), registry=registry)
    except BadSignatureError:
        return False
    except (JoseError, ValueError, TypeError, KeyError, RecursionError) as error:
        raise TokenRefused(f"The token's signature cannot be checked: {error!r:.200}.") from error
    return True

"""A bucket's CORS configuration, and the response headers that follow from it. Pure.

The first matching rule applies. See PutBucketCors in the S3 API, and the Fetch standard, 3.2.
"""

from collections.abc import Sequence
from copy import replace
from typing import Final

from msgspec import Struct

from sos.base.packing import pack, unpack
from sos.s3.errors import InvalidRequest, MalformedXML
from sos.s3.protocol.xml import XmlNode, local_name, parse_document
from sos.shared.xml_text import document, element

Headers = list[tuple[str, str]]

RULES_MAX: Final = 100
_METHODS: Final = frozenset({"GET", "PUT", "POST", "DELETE", "HEAD"})
_NAMES_MAX: Final = 256  # headers in one preflight; each is compared with every rule
_ID_CHARS_MAX: Final = 255
# "*" exposes every header, except to a request with credentials (Fetch standard, CORS protocol).
_EXPOSED: Final = (
    *("Accept-Ranges", "Content-Disposition", "Content-Encoding", "Content-Range", "Date", "ETag"),
    *("Location", "Retry-After", "x-amz-bucket-region", "x-amz-delete-marker", "x-amz-request-id"),
    *("x-amz-version-id", "*"),
)
_VARY: Final = (
    "Vary",
    "Origin, Access-Control-Request-Headers, Access-Control-Request-Method",
)


class CorsRule(Struct, frozen=True, kw_only=True):
    """One ``CORSRule``. A ``*`` in an origin or a header matches any characters."""

    origins: tuple[str, ...]
    methods: tuple[str, ...]
    headers: tuple[str, ...] = ()
    exposed: tuple[str, ...] = ()
    max_age_s: int | None = None
    name: str = ""


def parse_cors(data: bytes) -> tuple[CorsRule, ...]:
    """Parse a ``CORSConfiguration``. Raises: MalformedXML, InvalidRequest."""
    nodes = parse_document(data, "CORSConfiguration")
    rules = tuple(map(_parse_rule, nodes))
    if len(rules) > RULES_MAX:
        raise MalformedXML(message=f"A CORS configuration has at most {RULES_MAX} rules.")
    return rules


def _parse_rule(node: XmlNode) -> CorsRule:
    found: dict[str, list[str]] = {}
    for child in node:
        found.setdefault(local_name(child), []).append((child.text or "").strip())
    origins = found["AllowedOrigin"]
    methods = found["AllowedMethod"]
    for method in methods:
        if method not in _METHODS:
            raise InvalidRequest(
                message="Found unsupported HTTP method in CORS config. Unsupported method is"
                f" {method}"
            )
    headers = found.get("AllowedHeader", [])
    for kind, texts in (("AllowedOrigin", origins), ("AllowedHeader", headers)):
        for text in texts:
            if text.count("*") > 1:
                raise InvalidRequest(
                    message=f'{kind} "{text}" can not have more than one wildcard.'
                )
    for text in found.get("ExposeHeader", []):
        if "*" in text:
            raise InvalidRequest(
                message=f'ExposeHeader "{text}" contains wildcard. We currently do not support'
                " wildcard for ExposeHeader."
            )
    name = found.get("ID", [""])[0]
    if len(name) > _ID_CHARS_MAX:
        raise InvalidRequest(message="The ID of a CORS rule has at most 255 characters.")
    return CorsRule(
        origins=tuple(origins),
        methods=tuple(methods),
        headers=tuple(headers),
        exposed=tuple(found.get("ExposeHeader", [])),
        max_age_s=int(found["MaxAgeSeconds"][0]) if "MaxAgeSeconds" in found else None,
        name=name,
    )


def render_cors(rules: Sequence[CorsRule]) -> bytes:
    """Render a ``CORSConfiguration``."""
    return document("CORSConfiguration", *map(_render_rule, rules))


def _render_rule(rule: CorsRule) -> str:
    parts = [element("ID", rule.name)] if rule.name else []
    for name, texts in (
        ("AllowedOrigin", rule.origins),
        ("AllowedMethod", rule.methods),
        ("AllowedHeader", rule.headers),
        ("ExposeHeader", rule.exposed),
    ):
        parts += [element(name, text) for text in texts]
    if rule.max_age_s is not None:
        parts.append(element("MaxAgeSeconds", str(rule.max_age_s)))
    return f"<CORSRule>{''.join(parts)}</CORSRule>"


def pack_cors(rules: Sequence[CorsRule]) -> bytes:
    """Encode the rules for the catalog."""
    return pack(
        [
            (rule.origins, rule.methods, rule.headers, rule.exposed, rule.max_age_s, rule.name)
            for rule in rules
        ]
    )


def unpack_cors(data: bytes) -> tuple[CorsRule, ...]:
    """Decode the result of ``pack_cors``."""
    return tuple(
        CorsRule(
            origins=tuple(origins),
            methods=tuple(methods),
            headers=tuple(headers),
            exposed=tuple(exposed),
            max_age_s=max_age_s,
            name=name,
        )
        for origins, methods, headers, exposed, max_age_s, name in unpack(data)
    )


# --- response headers -----------------------------------------------------------------------------
def allow_all_rule(*origins: str) -> CorsRule:
    """The rule that MinIO mode applies to requests from ``origins`` if the bucket has no rules.

    It names the origins instead of ``*``, which browsers reject for requests with credentials.
    """
    return CorsRule(
        origins=origins, methods=tuple(sorted(_METHODS)), headers=("*",), exposed=_EXPOSED
    )


def rule_for_minio_origins(patterns: Sequence[str]) -> CorsRule:
    """Return a storable rule that allows no origin beyond MinIO's ``patterns``.

    A rule has one wildcard, so a pattern with a ``?`` or a second ``*`` matches nothing.
    """
    parts = (pattern.partition("*") for pattern in patterns)
    rule = allow_all_rule(*(head + star + tail.replace("*", "?") for head, star, tail in parts))
    return replace(rule, exposed=tuple(name for name in rule.exposed if name != "*"))


def preflight_headers(
    rules: Sequence[CorsRule], *, origin: str, method: str, requested: str
) -> Headers | None:
    """Return the headers that answer a preflight, or None if no rule matches.

    ``requested`` is the value of ``Access-Control-Request-Headers``.
    """
    names = [name.strip().lower() for name in requested.split(",") if name.strip()]
    if len(names) > _NAMES_MAX:
        return None
    for rule in rules:
        if method not in rule.methods or not _matches_any(rule.origins, origin):
            continue
        if _allows_all(rule.headers, names):
            headers = _origin_headers(rule, origin)
            if names:
                headers.append(("Access-Control-Allow-Headers", ", ".join(names)))
            return headers
    return None


def response_headers(rules: Sequence[CorsRule], *, origin: str, method: str) -> Headers:
    """Return the headers for the response to an actual request, including an error response.

    The list is empty if no rule matches.
    """
    for rule in rules:
        if method in rule.methods and _matches_any(rule.origins, origin):
            return _origin_headers(rule, origin)
    return []


def _origin_headers(rule: CorsRule, origin: str) -> Headers:
    is_any = "*" in rule.origins
    headers = [("Access-Control-Allow-Origin", "*" if is_any else origin)]
    if not is_any:
        headers.append(("Access-Control-Allow-Credentials", "true"))
    headers.append(("Access-Control-Allow-Methods", ", ".join(rule.methods)))
    if rule.exposed:
        headers.append(("Access-Control-Expose-Headers", ", ".join(rule.exposed)))
    if rule.max_age_s is not None:
        headers.append(("Access-Control-Max-Age", str(rule.max_age_s)))
    headers.append(_VARY)
    return headers


def _allows_all(patterns: Sequence[str], names: Sequence[str]) -> bool:
    """Return whether each of ``names``, which are in lower case, matches a pattern.

    The patterns are indexed first, because a rule may have thousands.
    """
    whole: set[str] = set()
    around: dict[str, list[str]] = {}  # maps the text before a star to the texts after it
    for pattern in patterns:
        before, star, after = pattern.lower().partition("*")
        if star:
            around.setdefault(before, []).append(after)
        else:
            whole.add(before)
    ends = {before: tuple(afters) for before, afters in around.items()}
    lengths = set(map(len, ends))
    return all(
        name in whole or any(name.endswith(ends.get(name[:at], ()), at) for at in lengths)
        for name in names
    )


def _matches_any(patterns: Sequence[str], text: str) -> bool:
    return any(wildcard_matches(pattern, text) for pattern in patterns)


def wildcard_matches(pattern: str, text: str) -> bool:
    before, star, after = pattern.partition("*")
    if not star:
        return pattern == text
    fits = len(text) >= len(before) + len(after)
    return fits and text.startswith(before) and text.endswith(after)

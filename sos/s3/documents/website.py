"""Parses and renders a bucket's website configuration (S3 API: PutBucketWebsite). Pure.

``FallbackDocument``, ``Snapshot`` and ``SnapshotMissing`` are extensions, which AWS's SDKs skip.
"""

import re
from collections.abc import Collection
from typing import Final

from sos.base.names.snapshot_names import NAME_RULES, is_snapshot_name
from sos.catalog.schema.buckets.website import Pin, Redirect, RoutingRule, Website, unpack_website
from sos.s3.errors import InvalidArgument, InvalidRequest
from sos.s3.protocol.xml import XmlNode, child_named, child_texts, parse_document
from sos.shared.xml_text import document, element

ROOT: Final = "WebsiteConfiguration"
_RULES_MAX: Final = 50
_KEY_BYTES_MAX: Final = 1024
_REDIRECT_STATUSES: Final = (301, 302, 303, 304, 305, 307, 308)
# As in AWS, a host can have a port and a path.
_HOST: Final = re.compile(
    r"([\w.-]{1,255}|\[[0-9a-fA-F:.]{2,45}\])(:\d{1,5})?(/[!-~]{0,1024})?", re.ASCII
)


def parse_website(data: bytes) -> Website:
    """Parse a configuration. Its pin has no number, and so matches no snapshot.

    Raises: MalformedXML, InvalidArgument, InvalidRequest.
    """
    top = parse_document(data, ROOT)
    redirect_all = _fields(top, "RedirectAllRequestsTo")
    rules = child_named(top, "RoutingRules")
    if rules is not None and len(rules) > _RULES_MAX:
        raise InvalidRequest(message=f"A website can have at most {_RULES_MAX} routing rules.")
    site = Website(
        index_suffix=_document_key(top, "IndexDocument", "Suffix"),
        error_key=_document_key(top, "ErrorDocument", "Key"),
        fallback_key=_document_key(top, "FallbackDocument", "Key"),
        redirect_all=_redirect(redirect_all) if redirect_all else None,
        rules=() if rules is None else tuple(map(_rule, rules)),
    )
    if site.redirect_all and site != Website(redirect_all=site.redirect_all):
        message = "RedirectAllRequestsTo cannot be provided in conjunction with other Routing Rules"
        raise InvalidArgument("RedirectAllRequestsTo", message=f"{message} or documents.")
    if not site.redirect_all and not site.index_suffix:
        message = "A value for IndexDocument Suffix must be provided"
        raise InvalidArgument("IndexDocument", message=f"{message} without RedirectAllRequestsTo.")
    if "/" in site.index_suffix:
        message = "The IndexDocument Suffix is not well formed: it cannot contain a slash."
        raise InvalidArgument("IndexDocument", message=message)
    return site._replace(pin=_pin(child_texts(top)))


def _fields(parent: XmlNode, name: str) -> dict[str, str]:
    child = child_named(parent, name)
    fields = {} if child is None else child_texts(child)
    for field, text in fields.items():
        if len(text.encode()) > _KEY_BYTES_MAX:
            raise InvalidArgument(name, message=f"{field} has more than {_KEY_BYTES_MAX} bytes.")
    return fields


def _document_key(top: XmlNode, name: str, field: str) -> str:
    key = _fields(top, name).get(field)
    if key == "":
        raise InvalidArgument(name, message=f"The {name} {field} is not well formed: it is empty.")
    return key or ""


def _pin(fields: dict[str, str]) -> Pin | None:
    name = fields.get("Snapshot", "")
    if not name and "SnapshotMissing" not in fields:
        return None
    if not is_snapshot_name(name):
        raise InvalidArgument("Snapshot", message=f"Invalid snapshot name: {NAME_RULES}.")
    return Pin(name)


def _rule(rule: XmlNode) -> RoutingRule:
    condition = _fields(rule, "Condition")
    if not condition and child_named(rule, "Condition") is not None:
        raise InvalidRequest(message="Condition cannot be empty. Omit it to match every request.")
    status = _status(condition, "HttpErrorCodeReturnedEquals", range(400, 600), "4XX or 5XX")
    redirect = _redirect(_fields(rule, "Redirect"))
    return RoutingRule(redirect, condition.get("KeyPrefixEquals"), status)


def _redirect(fields: dict[str, str]) -> Redirect:
    if not fields:
        raise InvalidRequest(message="Redirect cannot be empty.")
    if "ReplaceKeyWith" in fields and "ReplaceKeyPrefixWith" in fields:
        raise InvalidRequest(message="Define ReplaceKeyPrefixWith or ReplaceKeyWith, but not both.")
    if fields.get("Protocol") not in (None, "http", "https"):
        raise InvalidRequest(message="Invalid protocol, protocol can be http or https.")
    if "HostName" in fields and not _HOST.fullmatch(fields["HostName"]):
        raise InvalidRequest(message="Invalid HostName. Give one like example.com, with no scheme.")
    return Redirect(
        host=fields.get("HostName", ""),
        protocol=fields.get("Protocol", ""),
        status=_status(fields, "HttpRedirectCode", _REDIRECT_STATUSES, "301 to 305, 307 or 308"),
        key=fields.get("ReplaceKeyWith"),
        key_prefix=fields.get("ReplaceKeyPrefixWith"),
    )


def _status(fields: dict[str, str], name: str, valid: Collection[int], expected: str) -> int:
    status = int(fields.get(name, 0))
    if name in fields and status not in valid:
        raise InvalidRequest(message=f"The {name} {status} is not valid. Use {expected}.")
    return status


def render_website(site: Website, *, is_off: bool = False) -> bytes:
    rules = "".join(map(_render_rule, site.rules))
    return document(
        ROOT,
        _render_redirect("RedirectAllRequestsTo", site.redirect_all or Redirect()),
        _group("IndexDocument", Suffix=site.index_suffix or None),
        _group("ErrorDocument", Key=site.error_key or None),
        f"<RoutingRules>{rules}</RoutingRules>" if rules else "",
        _group("FallbackDocument", Key=site.fallback_key or None),
        element("Snapshot", site.pin.name) if site.pin else "",
        element("SnapshotMissing", "true") if is_off else "",
    )


def render_stored_website(stored: bytes) -> bytes:
    site = unpack_website(stored)
    return render_website(site, is_off=site.pin is not None and not site.pin.number)


def _render_rule(rule: RoutingRule) -> str:
    status = rule.error_status or None
    condition = _group("Condition", HttpErrorCodeReturnedEquals=status, KeyPrefixEquals=rule.prefix)
    return f"<RoutingRule>{condition}{_render_redirect('Redirect', rule.redirect)}</RoutingRule>"


def _render_redirect(name: str, redirect: Redirect) -> str:
    return _group(
        name,
        HostName=redirect.host or None,
        HttpRedirectCode=redirect.status or None,
        Protocol=redirect.protocol or None,
        ReplaceKeyPrefixWith=redirect.key_prefix,
        ReplaceKeyWith=redirect.key,
    )


def _group(name: str, **fields: str | int | None) -> str:
    content = "".join(element(tag, str(text)) for tag, text in fields.items() if text is not None)
    return f"<{name}>{content}</{name}>" if content else ""

"""The headers and documents of object lock: configuration, retention and legal hold. Pure.

The formats are those of PutObjectLockConfiguration, PutObjectRetention and PutObjectLegalHold in
the S3 API. ``sos.catalog.schema.buckets.object_lock`` decides what a lock forbids.
"""

from collections.abc import Mapping
from typing import Final

from sos.catalog.schema.buckets.object_lock import DefaultRetention
from sos.catalog.schema.model import LockMode, ObjectLock
from sos.s3.errors import InvalidArgument
from sos.s3.protocol.xml import child_named, child_texts, malformed, parse_document
from sos.shared.dates import format_iso_ms, parse_iso_ms
from sos.shared.xml_text import document, element

MODE_HEADER: Final = "x-amz-object-lock-mode"
UNTIL_HEADER: Final = "x-amz-object-lock-retain-until-date"
HOLD_HEADER: Final = "x-amz-object-lock-legal-hold"
LOCK_HEADERS: Final = frozenset({MODE_HEADER, UNTIL_HEADER, HOLD_HEADER})
BYPASS_HEADER: Final = "x-amz-bypass-governance-retention"
ENABLED_HEADER: Final = "x-amz-bucket-object-lock-enabled"  # sent with CreateBucket
_HOLDS: Final = {"ON": True, "OFF": False}
_DAYS_MAX: Final = 36_500
_YEARS_MAX: Final = 100


# --- headers --------------------------------------------------------------------------------------
def parse_lock_headers(headers: Mapping[str, str]) -> ObjectLock | None:
    """Return the lock requested for a new version, or None. Raises: InvalidArgument."""
    mode = headers.get(MODE_HEADER)
    until = headers.get(UNTIL_HEADER)
    hold = headers.get(HOLD_HEADER)
    if mode is None and until is None and hold is None:
        return None
    if hold is not None and hold not in _HOLDS:
        raise InvalidArgument(
            HOLD_HEADER, hold, message="Legal Hold must be either of 'ON' or 'OFF'"
        )
    lock = ObjectLock(legal_hold=None if hold is None else _HOLDS[hold])
    if mode is None and until is None:
        return lock
    if mode is None or until is None:
        missing = MODE_HEADER if mode is None else UNTIL_HEADER
        raise InvalidArgument(
            missing, "", message=f"{UNTIL_HEADER} and {MODE_HEADER} must both be supplied"
        )
    if mode not in LockMode.__members__:
        raise InvalidArgument(MODE_HEADER, mode, message="Unknown wormMode directive.")
    until_ms = parse_iso_ms(until)
    if until_ms is None or until_ms < 0:
        message = "The retain until date must be provided in ISO 8601 format"
        raise InvalidArgument(UNTIL_HEADER, until, message=message)
    return lock._replace(mode=LockMode[mode], until_ms=until_ms)


def parse_bypass(headers: Mapping[str, str]) -> bool:
    """Return whether the request asks to bypass a retention in governance mode."""
    return headers.get(BYPASS_HEADER, "").strip().lower() == "true"


def lock_headers(lock: ObjectLock) -> list[tuple[str, str]]:
    """Return the response headers that describe a version's lock."""
    headers = []
    if lock.mode is not None:
        headers = [(MODE_HEADER, lock.mode.name), (UNTIL_HEADER, format_iso_ms(lock.until_ms))]
    if lock.legal_hold is not None:
        headers.append((HOLD_HEADER, "ON" if lock.legal_hold else "OFF"))
    return headers


# --- documents ------------------------------------------------------------------------------------
def parse_lock_configuration(data: bytes) -> DefaultRetention | None:
    """Return the default retention in an ``ObjectLockConfiguration``, or None if it has none.

    Raises: MalformedXML, InvalidArgument.
    """
    rule = child_named(parse_document(data, "ObjectLockConfiguration"), "Rule")
    if rule is None:
        return None
    (retention,) = rule
    fields = child_texts(retention)
    if ("Days" in fields) == ("Years" in fields):
        raise malformed(retention, "needs either <Days> or <Years>")
    days = _period(fields, "Days", _DAYS_MAX)
    return DefaultRetention(LockMode[fields["Mode"]], days, _period(fields, "Years", _YEARS_MAX))


def _period(fields: Mapping[str, str], name: str, maximum: int) -> int:
    """Return the number in the field ``name``, or 0 if it is absent. Raises: InvalidArgument."""
    text = fields.get(name)
    if text is None:
        return 0
    if text.startswith("-") or not text.strip("0"):
        raise InvalidArgument(
            name, text, message="Default retention period must be a positive integer value."
        )
    if len(text) > 9 or int(text) > maximum:
        raise InvalidArgument(
            name,
            text,
            message=f"Default retention period too large: at most {maximum} {name.lower()}.",
        )
    return int(text)


def render_lock_configuration(retention: DefaultRetention | None) -> bytes:
    """Render an ``ObjectLockConfiguration``."""
    rule = ""
    if retention is not None:
        name, period = ("Days", retention.days) if retention.days else ("Years", retention.years)
        content = element("Mode", retention.mode.name) + element(name, str(period))
        rule = f"<Rule><DefaultRetention>{content}</DefaultRetention></Rule>"
    return document("ObjectLockConfiguration", element("ObjectLockEnabled", "Enabled"), rule)


def parse_retention(data: bytes) -> tuple[LockMode | None, int]:
    """Return the mode of a ``Retention`` and its end in milliseconds. Raises: MalformedXML.

    An empty document removes the retention, and gives ``(None, 0)``.
    """
    top = parse_document(data, "Retention")
    fields = child_texts(top)
    if not fields:
        return None, 0
    until_ms = parse_iso_ms(fields.get("RetainUntilDate", ""))
    if "Mode" not in fields or until_ms is None:
        raise malformed(top, "needs both <Mode> and <RetainUntilDate>, or neither")
    return LockMode[fields["Mode"]], until_ms


def render_retention(lock: ObjectLock) -> bytes:
    """Render a ``Retention``."""
    assert lock.mode is not None, "the handler answers 404 for a version without a retention"
    until = element("RetainUntilDate", format_iso_ms(lock.until_ms))
    return document("Retention", element("Mode", lock.mode.name), until)


def parse_legal_hold(data: bytes) -> bool:
    """Return whether a ``LegalHold`` is on. Raises: MalformedXML."""
    return _HOLDS[child_texts(parse_document(data, "LegalHold"))["Status"]]


def render_legal_hold(lock: ObjectLock) -> bytes:
    """Render a ``LegalHold``."""
    return document("LegalHold", element("Status", "ON" if lock.legal_hold else "OFF"))

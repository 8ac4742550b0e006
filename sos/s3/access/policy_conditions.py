"""Parses and evaluates the conditions of bucket policies. Pure.

SOS can evaluate only the keys and operators in this module's tables, so PutBucketPolicy rejects all
others. Sources: IAM User Guide, condition operators; AWS's "Actions, resources, and condition keys
for Amazon S3".
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import Enum, auto
from typing import Final

from sos.s3.errors import MalformedPolicy

Test = Callable[[str], bool]

_NUMBER: Final = re.compile(r"-?\d{1,18}(\.\d{1,9})?", re.ASCII)
# Stands for a literal character (IAM User Guide, policy variables: special characters).
ESCAPE: Final = re.compile(r"\$\{([*?$])\}")
# Escaped wildcards are held as lone surrogates, which neither a policy nor a key can contain.
_HIDDEN: Final = {"*": "\ud800", "?": "\ud801", "$": "$"}
_REVEALED: Final = str.maketrans({hidden: plain for plain, hidden in _HIDDEN.items()})
_VALUES_MAX: Final = 1000


class Kind(Enum):
    """The value type of a condition key."""

    TEXT = auto()
    NUMBER = auto()
    DATE = auto()
    FLAG = auto()
    ADDRESS = auto()


# The condition keys, in lower case because their names are case-insensitive. ``policy_context``
# computes their values for a request.
KEYS: Final[dict[str, Kind]] = {
    "aws:currenttime": Kind.DATE,
    "aws:epochtime": Kind.DATE,
    "aws:principalaccount": Kind.TEXT,
    "aws:principalarn": Kind.TEXT,
    "aws:principalisawsservice": Kind.FLAG,
    "aws:principaltype": Kind.TEXT,
    "aws:referer": Kind.TEXT,
    "aws:requestedregion": Kind.TEXT,
    "aws:securetransport": Kind.FLAG,
    "aws:sourceip": Kind.ADDRESS,
    "aws:useragent": Kind.TEXT,
    "aws:userid": Kind.TEXT,
    "aws:viaawsservice": Kind.FLAG,
    "s3:authtype": Kind.TEXT,
    "s3:delimiter": Kind.TEXT,
    "s3:if-match": Kind.TEXT,
    "s3:if-none-match": Kind.TEXT,
    "s3:max-keys": Kind.NUMBER,
    "s3:object-lock-legal-hold": Kind.TEXT,
    "s3:object-lock-mode": Kind.TEXT,
    "s3:object-lock-remaining-retention-days": Kind.NUMBER,
    "s3:object-lock-retain-until-date": Kind.DATE,
    "s3:objectcreationoperation": Kind.FLAG,
    "s3:prefix": Kind.TEXT,
    "s3:requestobjecttagkeys": Kind.TEXT,
    "s3:signatureage": Kind.NUMBER,
    "s3:signatureversion": Kind.TEXT,
    "s3:tlsversion": Kind.NUMBER,
    "s3:versionid": Kind.TEXT,
    "s3:x-amz-acl": Kind.TEXT,
    "s3:x-amz-content-sha256": Kind.TEXT,
    "s3:x-amz-copy-source": Kind.TEXT,
    "s3:x-amz-grant-full-control": Kind.TEXT,
    "s3:x-amz-grant-read": Kind.TEXT,
    "s3:x-amz-grant-read-acp": Kind.TEXT,
    "s3:x-amz-grant-write": Kind.TEXT,
    "s3:x-amz-grant-write-acp": Kind.TEXT,
    "s3:x-amz-metadata-directive": Kind.TEXT,
    "s3:x-amz-server-side-encryption": Kind.TEXT,
    "s3:x-amz-server-side-encryption-aws-kms-key-id": Kind.TEXT,
    "s3:x-amz-server-side-encryption-customer-algorithm": Kind.TEXT,
    "s3:x-amz-storage-class": Kind.TEXT,
    # These keys are always absent, because SOS has no VPCs, organizations, roles or AWS services.
    "aws:multifactorauthage": Kind.NUMBER,
    "aws:multifactorauthpresent": Kind.FLAG,
    "aws:principalorgid": Kind.TEXT,
    "aws:sourceaccount": Kind.TEXT,
    "aws:sourcearn": Kind.TEXT,
    "aws:sourceorgid": Kind.TEXT,
    "aws:sourcevpc": Kind.TEXT,
    "aws:sourcevpce": Kind.TEXT,
    "aws:tokenissuetime": Kind.DATE,
    "aws:username": Kind.TEXT,
    "aws:vpcsourceip": Kind.ADDRESS,
    "s3:dataaccesspointaccount": Kind.TEXT,
    "s3:dataaccesspointarn": Kind.TEXT,
}
# The two prefixes that end with a slash are followed by a tag key.
EXISTING_TAG_PREFIX: Final = "s3:existingobjecttag/"
REQUEST_TAG_PREFIX: Final = "s3:requestobjecttag/"
TAG_KEYS: Final = "s3:requestobjecttagkeys"
LOCK_KEY_PREFIX: Final = "s3:object-lock-"
SEPARATOR: Final = "\n"  # joins the values of TAG_KEYS; a tag cannot contain it
# A statement for the principal "*" is not public if it requires a fixed value for one of these keys
# (S3 User Guide, Block Public Access).
_NARROWING: Final = frozenset(
    {
        *("aws:principalaccount", "aws:principalarn", "aws:principalorgid", "aws:sourceip"),
        *("aws:sourceaccount", "aws:sourcearn", "aws:sourcevpc", "aws:sourcevpce", "aws:userid"),
        *("s3:dataaccesspointaccount", "s3:dataaccesspointarn"),
    }
)
# By IP version. A network with a shorter prefix counts as public.
_PREFIX_BITS_MIN: Final = {4: 8, 6: 32}


def escape_pattern(text: str) -> str:
    """Return the pattern with escapes that matches exactly ``text``."""
    return re.sub(r"[*?]|\$(?=\{)", r"${\g<0>}", text)


def unescape_pattern(pattern: str) -> str:
    """Replace each escape with its character."""
    return ESCAPE.sub(r"\1", pattern)


class Pattern:
    """A wildcard pattern, in which ``*`` matches any characters and ``?`` matches one.

    Matching takes O(len(subject) * len(pattern)) time at worst. Only segments with a ``?`` are
    compiled to a regular expression. Compiling costs about a thousand matches, so a policy may
    contain only a limited number of ``?``.
    """

    __slots__ = ("_first", "_last", "_middle", "_star_count", "text")

    def __init__(self, text: str, *, has_escapes: bool = False) -> None:
        self.text = text
        if has_escapes:
            text = ESCAPE.sub(lambda found: _HIDDEN[found[1]], text)
        first, *others = re.sub(r"\*+", "*", text).split("*")
        self._star_count = len(others)
        self._first = _Segment(first)
        self._last = _Segment(others.pop() if others else "")
        self._middle = tuple([_Segment(piece) for piece in others])

    def matches(self, subject: str) -> bool:
        """Whether all of ``subject`` matches. Each segment takes its leftmost possible position."""
        if not self._first.is_at(subject, 0):
            return False
        end = self._first.chars
        if not self._star_count:
            return end == len(subject)
        for piece in self._middle:
            start = piece.find(subject, end)
            if start < 0:
                return False
            end = start + piece.chars
        last = len(subject) - self._last.chars
        return last >= end and self._last.is_at(subject, last)


class _Segment:
    """The part of a pattern between two ``*``."""

    __slots__ = ("_compiled", "_text", "chars")

    def __init__(self, text: str) -> None:
        self._text = text if text.isascii() else text.translate(_REVEALED)
        self.chars = len(text)
        self._compiled = None
        if "?" in text:
            literals = (re.escape(each.translate(_REVEALED)) for each in text.split("?"))
            self._compiled = re.compile(".".join(literals), re.DOTALL)

    def is_at(self, subject: str, start: int) -> bool:
        if self._compiled is None:
            return subject.startswith(self._text, start)
        return self._compiled.match(subject, start) is not None

    def find(self, subject: str, start: int) -> int:
        """Return the index of the first match at or after ``start``, or -1."""
        if self._compiled is None:
            return subject.find(self._text, start)
        found = self._compiled.search(subject, start)
        return -1 if found is None else found.start()


@dataclass(frozen=True, slots=True, kw_only=True)
class Condition:
    """One operator applied to one condition key.

    ``when_absent`` is the result for a request without the key. ``narrows`` means that the
    condition keeps a statement for ``*`` from being public. For a key with several values,
    ``requires_all`` requires all of them to match instead of any.
    """

    key: str
    tests: tuple[Test, ...]
    is_negated: bool
    when_absent: bool
    narrows: bool
    requires_all: bool = False
    # Caches the last value and its result, because all keys of a DeleteObjects share one value.
    _last: dict[str, bool] = field(default_factory=dict, init=False, repr=False, compare=False)

    def holds(self, context: Mapping[str, str]) -> bool:
        """Whether the request matches any listed value or, for a negated operator, none."""
        value = context.get(self.key)
        if value is None:
            return self.when_absent
        if self.key != TAG_KEYS:
            return self._meets(value)
        return (all if self.requires_all else any)(map(self._meets, value.split(SEPARATOR)))

    def _meets(self, value: str) -> bool:
        meets = self._last.get(value)
        if meets is None:
            meets = any(test(value) for test in self.tests) is not self.is_negated
            self._last.clear()
            self._last[value] = meets
        return meets


# --- operators ------------------------------------------------------------------------------------
def _equal(wanted: str) -> Test:
    return lambda value: value == wanted


def _equal_ignoring_case(wanted: str) -> Test:
    return lambda value: value.lower() == wanted.lower()


def _like(wanted: str) -> Test:
    return Pattern(wanted).matches


def _number(text: str) -> float:
    if not _NUMBER.fullmatch(text):
        raise ValueError(text)
    return float(text)


def _date(text: str) -> float:
    """Parse epoch seconds or an ISO 8601 date into seconds since the epoch."""
    if _NUMBER.fullmatch(text) and not re.fullmatch(r"\d{4}", text):
        return float(text)
    moment = datetime.fromisoformat(text)
    return (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp()


def _flag(wanted: str) -> Test:
    if wanted.lower() not in ("true", "false"):
        raise ValueError(wanted)
    return _equal(wanted.lower())


def _in_network(wanted: str) -> Test:
    network = ipaddress.ip_network(wanted, strict=False)

    def test(value: str) -> bool:
        address = ipaddress.ip_address(value)
        return address.version == network.version and address in network

    return test


def _ordered(parse: Callable[[str], float], holds: Callable[[float, float], bool]) -> _Maker:
    def make(wanted: str) -> Test:
        bound = parse(wanted)

        def test(value: str) -> bool:
            try:
                return holds(parse(value), bound)
            except ValueError:
                return False  # the client may send any text as max-keys

        return test

    return make


_Maker = Callable[[str], Test]
_ORDERS: Final[dict[str, Callable[[float, float], bool]]] = {
    "Equals": lambda value, bound: value == bound,
    "LessThan": lambda value, bound: value < bound,
    "LessThanEquals": lambda value, bound: value <= bound,
    "GreaterThan": lambda value, bound: value > bound,
    "GreaterThanEquals": lambda value, bound: value >= bound,
}
_TEXTS: Final = frozenset({Kind.TEXT, Kind.FLAG})
_OPERATORS: Final[dict[str, tuple[frozenset[Kind], _Maker]]] = {
    "StringEquals": (_TEXTS, _equal),
    "StringEqualsIgnoreCase": (_TEXTS, _equal_ignoring_case),
    "StringLike": (_TEXTS, _like),
    "ArnEquals": (frozenset({Kind.TEXT}), _like),
    "ArnLike": (frozenset({Kind.TEXT}), _like),
    "Bool": (frozenset({Kind.FLAG}), _flag),
    "IpAddress": (frozenset({Kind.ADDRESS}), _in_network),
    **{
        f"{name}{order}": (frozenset({kind}), _ordered(parse, holds))
        for name, kind, parse in (("Numeric", Kind.NUMBER, _number), ("Date", Kind.DATE, _date))
        for order, holds in _ORDERS.items()
    },
}
_NEGATED: Final = {
    "StringNotEquals": "StringEquals",
    "StringNotEqualsIgnoreCase": "StringEqualsIgnoreCase",
    "StringNotLike": "StringLike",
    "ArnNotEquals": "ArnEquals",
    "ArnNotLike": "ArnLike",
    "NotIpAddress": "IpAddress",
    "NumericNotEquals": "NumericEquals",
    "DateNotEquals": "DateEquals",
}
_IF_EXISTS: Final = "IfExists"
_FOR_ALL: Final = "ForAllValues"
# The set operator prefixes. Each function takes whether the operator is negated, and returns the
# result for a request without the key.
_QUANTIFIERS: Final[dict[str, Callable[[bool], bool]]] = {
    "": lambda is_negated: is_negated,
    _FOR_ALL: lambda _: True,  # true for the empty set
    "ForAnyValue": lambda _: False,
}


# --- parsing --------------------------------------------------------------------------------------
def parse_conditions(block: object) -> tuple[Condition, ...]:
    """Parse a statement's conditions, all of which must hold. Raises: MalformedPolicy."""
    if not isinstance(block, dict):
        raise MalformedPolicy(message="Conditions must be an object")
    found = []
    for operator, keys in block.items():
        if not isinstance(keys, dict) or not keys:
            raise MalformedPolicy(message=f"Invalid Condition type : {operator}")
        found += [_parse_condition(operator, key, values) for key, values in keys.items()]
    return tuple(found)


def _parse_condition(operator: str, key: str, values: object) -> Condition:
    name = key.lower()
    is_tag = name.startswith((EXISTING_TAG_PREFIX, REQUEST_TAG_PREFIX)) and not name.endswith("/")
    kind = Kind.TEXT if is_tag else KEYS.get(name)
    if kind is None:
        raise MalformedPolicy(message=f"Policy has an invalid condition key: {key}")
    texts = _texts(values)
    if operator == "Null":
        return _parse_null(name, texts)
    quantifier, _, single = operator.rpartition(":")
    plain = single.removesuffix(_IF_EXISTS)
    is_negated = plain in _NEGATED
    kinds, make = _OPERATORS.get(_NEGATED.get(plain, plain), (frozenset(), _equal))
    if kind not in kinds or quantifier not in _QUANTIFIERS:
        raise MalformedPolicy(message=f"Invalid Condition type : {operator} of {key}")
    try:
        tests = tuple([make(text) for text in texts])
    except ValueError as error:
        raise MalformedPolicy(message=f"Invalid value in {operator} of {key}") from error
    return Condition(
        key=name,
        tests=tests,
        is_negated=is_negated,
        when_absent=single != plain or _QUANTIFIERS[quantifier](is_negated),
        requires_all=quantifier == _FOR_ALL,
        narrows=(
            name in _NARROWING
            and operator == plain
            and not is_negated
            and all(_is_narrow(kind, text) for text in texts)
        ),
    )


def _parse_null(name: str, texts: list[str]) -> Condition:
    """Parse the Null operator, for which ``true`` means that the key is absent."""
    if len(texts) != 1 or texts[0] not in ("true", "false"):
        raise MalformedPolicy(message="Null takes true or false")
    is_absent = texts[0] == "true"
    return Condition(
        key=name,
        tests=(lambda _: not is_absent,),
        is_negated=False,
        when_absent=is_absent,
        narrows=False,
    )


def _is_narrow(kind: Kind, text: str) -> bool:
    if kind is not Kind.ADDRESS:
        return "*" not in text and "?" not in text
    network = ipaddress.ip_network(text, strict=False)
    return network.prefixlen >= _PREFIX_BITS_MIN[network.version]


def _texts(values: object) -> list[str]:
    """Convert a value or a list of values, including JSON numbers and booleans, to strings."""
    items = values if isinstance(values, list) else [values]
    texts = []
    for item in items:
        if isinstance(item, bool):
            texts.append("true" if item else "false")
        elif isinstance(item, str | int | float):
            texts.append(str(item))
        else:
            raise MalformedPolicy(message="Invalid value in a Condition")
    if not 0 < len(texts) <= _VALUES_MAX:
        raise MalformedPolicy(message="A Condition needs a value")
    return texts

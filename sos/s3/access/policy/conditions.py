"""Parses and evaluates the conditions of policies (IAM User Guide, condition operators). Pure.

A policy with an operator that is not in this module's tables is rejected.
"""

import ipaddress
import re
from collections.abc import Callable, Mapping
from copy import replace
from datetime import UTC
from functools import cached_property
from typing import Final

from msgspec import Struct

from sos.base.names.kms_key import name_in_pattern, spellings_of
from sos.base.names.leading_slash import merge_slashes, names_slash_key, without_leading_slash
from sos.base.text.iso_8601 import parse_any_form
from sos.catalog.schema.security.condition_keys import (
    COPY_SOURCE,
    GROUPS,
    KMS_KEY_ID,
    SEPARATOR,
    SLASHLESS_SOURCE,
    KeyTypes,
    Kind,
    basic_key_type,
    is_claim,
    is_multivalued,
    normalize_key,
)
from sos.s3.access.policy.patterns import Pattern, Template, may_match_under
from sos.s3.errors import MalformedPolicy

Test = Callable[[str], bool]
_Compare = Callable[[Template, str, Mapping[str, str]], bool]

PREFIX: Final = "s3:prefix"
# With this entry in a context, ``PREFIX`` stands for every key that starts with its value.
EVERY_KEY: Final = "every key"
_NUMBER: Final = re.compile(r"-?\d{1,18}(\.\d{1,9})?", re.ASCII)
_VALUES_MAX: Final = 1000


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


class Condition(Struct, frozen=True, kw_only=True, dict=True):
    """One operator applied to one condition key.

    ``when_absent`` is the result for a request without the key. ``narrows`` means that the
    condition keeps a statement for ``*`` from being public. For a key with several values,
    ``requires_all`` requires all of them to match instead of any. Each of the listed ``values``
    has a test or, if it contains variables, a template.
    """

    operator: str
    key: str
    values: tuple[str, ...]
    tests: tuple[Test, ...]
    is_negated: bool
    when_absent: bool
    narrows: bool
    requires_all: bool = False
    is_multivalued: bool = False
    templates: tuple[Template, ...] = ()
    compare: _Compare = Template.equals
    slashless: Condition | None = None  # Its wider form in a bucket that drops leading slashes.

    @cached_property
    def _last(self) -> dict[str, bool]:
        """The last value and its result, because all keys of a DeleteObjects share one value."""
        return {}

    def holds(self, context: Mapping[str, str]) -> bool:
        """Whether the request matches any listed value or, for a negated operator, none."""
        if self.slashless and self.key == COPY_SOURCE and SLASHLESS_SOURCE in context:
            return self.slashless.holds(context)
        value = context.get(self.key)
        if value is None or (not value and self.key == GROUPS):
            return self.when_absent
        if not self.is_multivalued:
            return self._meets(value, context)
        results = (self._meets(member, context) for member in value.split(SEPARATOR))
        return all(results) if self.requires_all else any(results)

    def is_undecided(self, context: Mapping[str, str]) -> bool:
        """Whether the request does not determine the result.

        That is so for the groups of a web session that has not recorded them, and for a prefix that
        stands for keys with different results.
        """
        if self.key == PREFIX:
            return EVERY_KEY in context and self._splits(context[PREFIX], context)
        return self.key == GROUPS and GROUPS not in context and "jwt:sub" in context

    def _splits(self, prefix: str, context: Mapping[str, str]) -> bool:
        """Whether the listed values may match some keys under ``prefix``, but not all of them."""
        if self.operator == "Null":
            return False
        patterns = [Pattern(text) for text in self.values if not self.templates or "${" not in text]
        patterns += filter(None, (template.filled(context) for template in self.templates))
        if self.compare is Template.matches and any(
            pattern.text.endswith("*") and pattern.matches(prefix) for pattern in patterns
        ):
            return False
        texts = [pattern.text for pattern in patterns]
        if self.compare is Template.equals_ignoring_case:
            return any(may_match_under(text.lower(), prefix.lower()) for text in texts)
        return any(may_match_under(text, prefix) for text in texts)

    def _meets(self, value: str, context: Mapping[str, str]) -> bool:
        matches = self._last.get(value)
        if matches is None:
            matches = any(test(value) for test in self.tests)
            self._last.clear()
            self._last[value] = matches
        if self.templates and not matches:
            matches = any(self.compare(template, value, context) for template in self.templates)
        return matches is not self.is_negated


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
    moment = parse_any_form(text)
    return (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp()


def check_value(kind: Kind, text: str) -> None:
    """Check that a request could have ``text`` for a key of this type. Raises: ValueError."""
    if kind is Kind.ADDRESS:
        ipaddress.ip_address(text)
    elif kind is Kind.NUMBER:
        _number(text)
    elif kind is Kind.DATE:
        _date(text)
    elif kind is Kind.FLAG and text not in ("true", "false"):
        raise ValueError(text)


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
# Only the string and ARN operators take variables.
_WITH_VARIABLES: Final[dict[_Maker, _Compare]] = {
    _equal: Template.equals,
    _equal_ignoring_case: Template.equals_ignoring_case,
    _like: Template.matches,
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
def parse_conditions(
    block: object, key_types: KeyTypes = basic_key_type, *, has_variables: bool = False
) -> tuple[Condition, ...]:
    """Parse a statement's conditions, all of which must hold. Raises: MalformedPolicy."""
    if not isinstance(block, dict):
        raise MalformedPolicy(message="Conditions must be an object")
    found = []
    for operator, keys in block.items():
        if not isinstance(keys, dict) or not keys:
            raise MalformedPolicy(message=f"Invalid Condition type : {operator}")
        found += [
            _parse_condition(operator, key, values, key_types, has_variables=has_variables)
            for key, values in keys.items()
        ]
    return tuple(found)


def with_slashless_values(
    condition: Condition, key_types: KeyTypes, *, has_variables: bool
) -> Condition:
    """Add the form that also lists the keys and prefixes without their leading slash."""
    texts = []
    if condition.key == PREFIX:
        texts = [without_leading_slash(text) for text in condition.values if text.startswith("/")]
    elif condition.key == COPY_SOURCE:
        texts = [merge_slashes(text) for text in condition.values if names_slash_key(text)]
    if not texts:
        return condition
    added = _parse_condition(
        condition.operator, condition.key, texts, key_types, has_variables=has_variables
    )
    widened = replace(
        condition,
        values=condition.values + added.values,
        tests=condition.tests + added.tests,
        templates=condition.templates + added.templates,
    )
    return replace(condition, slashless=widened)


def _parse_condition(
    operator: str, key: str, values: object, key_types: KeyTypes, *, has_variables: bool
) -> Condition:
    name = normalize_key(key)
    kind = key_types(name)
    if kind is None or (has_variables and "${" in key):
        raise MalformedPolicy(message=f"Policy has an invalid condition key: {key}")
    texts = _texts(values)
    if operator == "Null":
        return _parse_null(name, texts)
    quantifier, _, single = operator.rpartition(":")
    plain = single.removesuffix(_IF_EXISTS)
    is_negated = plain in _NEGATED
    kinds, make = _OPERATORS.get(_NEGATED.get(plain, plain), (frozenset(), _equal))
    if plain == "Bool" and is_claim(name) and is_multivalued(name):
        kind = Kind.FLAG  # Only the types of aud and sub are known.
    if kind not in kinds or quantifier not in _QUANTIFIERS:
        raise MalformedPolicy(message=f"Invalid Condition type : {operator} of {key}")
    is_of_token = is_claim(name) or name == GROUPS
    takes_variables = has_variables and make in _WITH_VARIABLES
    wanted = [name_in_pattern(text) for text in texts] if name == KMS_KEY_ID else texts
    templates = {
        text: Template(text, key_types) for text in wanted if takes_variables and "${" in text
    }
    try:
        tests = tuple([make(text) for text in wanted if text not in templates])
    except ValueError as error:
        raise MalformedPolicy(message=f"Invalid value in {operator} of {key}") from error
    condition = Condition(
        operator=operator,
        key=name,
        values=tuple(texts),
        tests=tests,
        templates=tuple(templates.values()),
        compare=_WITH_VARIABLES.get(make, Template.equals),
        is_multivalued=is_multivalued(name),
        is_negated=is_negated,
        when_absent=single != plain or _QUANTIFIERS[quantifier](is_negated),
        # A plain StringNotEquals on a list of groups means "in none of these groups".
        requires_all=quantifier == _FOR_ALL or (is_negated and not quantifier and is_of_token),
        narrows=(
            name in _NARROWING
            and operator == plain
            and not is_negated
            and not templates
            and all(_is_narrow(kind, text) for text in texts)
        ),
    )
    return _on_kms_key(condition) if name == KMS_KEY_ID else condition


def _on_kms_key(condition: Condition) -> Condition:
    """Make a listed value match if it fits any name of the store's key, in any spelling."""

    def matches(name: str) -> bool:
        return any(test(text) for test in condition.tests for text in spellings_of(name))

    return replace(
        condition, tests=(matches,), is_multivalued=True, requires_all=condition.is_negated
    )


def _parse_null(name: str, texts: list[str]) -> Condition:
    """Parse the Null operator, for which ``true`` means that the key is absent."""
    if len(texts) != 1 or texts[0] not in ("true", "false"):
        raise MalformedPolicy(message="Null takes true or false")
    is_absent = texts[0] == "true"
    return Condition(
        operator="Null",
        key=name,
        values=tuple(texts),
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

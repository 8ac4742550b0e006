"""Reads what a Deny in an identity or session policy says about the store's KMS key. Pure.

Earlier releases stored such statements unchecked, so nothing here fails. Whatever SOS cannot
evaluate counts as a match, and the Deny then holds.
"""

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

from sos.base.names.kms_key import name_in_pattern
from sos.catalog.schema.security.condition_keys import Kind, permission_key_type
from sos.s3.access.policy.conditions import Condition, parse_conditions
from sos.s3.access.policy.model import Effect, KmsDeny, Statement
from sos.s3.access.policy.patterns import Pattern
from sos.s3.access.policy.references import Row, values_of
from sos.s3.errors import MalformedPolicy

DECRYPT: Final = "kms:decrypt"
GENERATE_DATA_KEY: Final = "kms:generatedatakey"
KMS_ACTIONS: Final = (DECRYPT, GENERATE_DATA_KEY)
# The condition keys that S3 adds to its calls of KMS (S3 User Guide, encryption context).
CALLER_ACCOUNT: Final = "kms:calleraccount"
OBJECT_ARN: Final = "kms:encryptioncontext:aws:s3:arn"
VIA_SERVICE: Final = "kms:viaservice"
S3_SERVICE: Final = "s3.us-east-1.amazonaws.com"  # It stands for S3 in every region.
_REGIONAL_S3: Final = re.compile(r"s3\.[^.]+\.amazonaws\.com")


def parse_kms_deny(
    row: Row, position: int, policy_name: str, *, has_variables: bool, is_minio: bool
) -> KmsDeny | None:
    """Return what a valid statement denies on the KMS key, or None if that is nothing."""
    is_not_actions = "NotAction" in row
    actions = [text.lower() for text in values_of(row, "NotAction" if is_not_actions else "Action")]
    if is_minio:  # MinIO asks no policy about its data keys, so only a named kms: action counts.
        actions = [text for text in actions if text.startswith("kms:") and not is_not_actions]
        is_not_actions = False
    resources = values_of(row, "Resource")
    if row["Effect"] != Effect.DENY.value or (resources and not any(map(_is_any_key, resources))):
        return None
    statement = Statement(
        policy_name=policy_name,
        position=position,
        sid=row.get("Sid", ""),
        text=json.dumps(row, ensure_ascii=False),
        effect=Effect.DENY,
        principals=None,
        is_not_principals=False,
        actions=tuple(map(Pattern, actions)),
        is_not_actions=is_not_actions,
        resources=(),
        is_not_resources=True,
        conditions=tuple(_conditions(row.get("Condition"), has_variables=has_variables)),
    )
    if not any(map(statement.covers, KMS_ACTIONS)):
        return None
    exempt = filter(_may_be_kms, map(str, values_of(row, "NotResource")))
    return KmsDeny(statement, tuple([Pattern(name_in_pattern(arn)) for arn in exempt]))


def assumed_keys(statement: Statement) -> list[str]:
    """Return the keys of the conditions that ``parse_kms_deny`` has counted as true."""
    operators = _items(json.loads(statement.text).get("Condition"))
    written = {key for _, keys in operators for key, _ in _items(keys)}
    return sorted(key for key in written if key.lower() not in statement.condition_keys)


def _is_any_key(resource: object) -> bool:
    """Whether a resource may be meant for a KMS key.

    The store's key takes the place of every key that imported objects had, and its name changes
    with a rotation or a failover. So the name in a Deny does not matter.
    """
    arn = str(resource)
    if not arn.startswith("arn:") or ":kms:" in arn.partition("/")[0]:
        return True
    return _may_be_kms(arn) and name_in_pattern(arn) == "*"


def _may_be_kms(arn: str) -> bool:
    fields = arn.split(":")
    return Pattern(fields[2]).matches("kms") if len(fields) > 2 else arn.endswith("*")


def _conditions(block: object, *, has_variables: bool) -> Iterator[Condition]:
    """Yield the conditions that SOS can evaluate."""
    for operator, keys in _items(block):
        for key, values in _items(keys):
            listed = values_of({key: values}, key)
            if key.lower() == VIA_SERVICE:
                listed = [
                    S3_SERVICE if _REGIONAL_S3.fullmatch(str(value)) else value for value in listed
                ]
            with suppress(MalformedPolicy):
                single = {operator: {key: listed}}
                yield from parse_conditions(single, _key_type, has_variables=has_variables)


def _items(value: object) -> list[tuple[str, Any]]:
    return list(value.items()) if isinstance(value, dict) else []


def _key_type(key: str) -> Kind | None:
    is_of_kms = key in (CALLER_ACCOUNT, OBJECT_ARN, VIA_SERVICE)
    return Kind.TEXT if is_of_kms else permission_key_type(key)

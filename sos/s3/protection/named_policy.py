"""The policy of a described bucket, with the names behind its numbers and ids. Pure."""

from __future__ import annotations

import json
import re
from typing import Final

from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import BucketSetting
from sos.s3.access.policy.model import ARN_PREFIX
from sos.s3.access.policy.notes import Notes
from sos.s3.access.policy.parser import parse_bucket_policy, split_bindings
from sos.s3.access.policy.patterns import Pattern
from sos.s3.access.policy.references import (
    UNIQUE_ID,
    USER_ID,
    USER_NAME,
    Reference,
    Row,
    number_in,
    references,
)
from sos.s3.access.policy.text import statements_of
from sos.s3.errors import S3Error

# Disables a grant that has a name but no account. The number is its cluster's root account.
UNCONFIRMED: Final = re.compile(r"^unconfirmed:(\d*):")
# This condition on aws:username holds for every caller. Authors have no use for its operator.
ANY_NAME: Final = "?*"
_ANY_NAME_OPERATOR: Final = "ForAllValues:StringLikeIfExists"
NAME_VARIABLE: Final = re.compile(r"\$\{\s*aws:username", re.IGNORECASE)


class NamedPolicy:
    """``rows`` is empty if there is no policy, or if this release cannot evaluate it."""

    def __init__(self, protection: BucketProtection) -> None:
        self.rows: list[Row] = []
        self.bindings: dict[str, str] = {}
        self.error = ""
        if stored := protection.documents.get(BucketSetting.POLICY):
            try:
                parse_bucket_policy(stored, protection.bucket)
            except S3Error as error:
                self.error = error.message
            else:
                bindings, text = split_bindings(stored)
                self.bindings = bindings or {}
                self.rows = statements_of(json.loads(text))
        self.notes = Notes.among(self.bindings)
        self.identities = dict(protection.identities) | self.notes.identities
        accounts = dict(protection.accounts) | self.notes.accounts
        # The canonical id and the name, by account number.
        self.accounts = {number_in(each): (each, name) for each, name in accounts.items()}

    def unique_id(self, reference: Reference) -> str:
        """Return the id of the one user or role that ``reference`` is tied to, or ""."""
        if reference.key:
            found = UNIQUE_ID.match(reference.text) if reference.key == USER_ID else None
            return found[0] if found else ""
        bound = self.bindings.get(reference.text, "")
        return "" if bound == reference.text else bound

    def subject(self, reference: Reference) -> str:
        """Return the present ARN of the user or role of ``reference``, or else its text."""
        return self.identities.get(self.unique_id(reference)) or UNCONFIRMED.sub("", reference.text)

    def number(self, reference: Reference) -> str:
        """Return the number of the account of ``reference``, or ""."""
        return "" if reference.key == USER_NAME else number_in(self.subject(reference))

    def is_deleted(self, reference: Reference) -> bool:
        return self.identities.get(self.unique_id(reference)) == ""


def with_name_condition(row: Row) -> Row:
    """Give an Allow that selects users by ${aws:username} a reference that can be disabled."""
    if row["Effect"] == "Deny" or not NAME_VARIABLE.search(json.dumps(row)):
        return row
    principals = [each for each in references([row]) if not each.key]
    if principals and all(each.is_grant and "/" in each.text for each in principals):
        return row  # Each of them needs a confirmation anyway.
    conditions = row.get("Condition", {})
    keys = {USER_NAME: ANY_NAME} | conditions.get(_ANY_NAME_OPERATOR, {})
    return row | {"Condition": conditions | {_ANY_NAME_OPERATOR: keys}}


def without_name_condition(row: Row) -> Row:
    """Undo ``with_name_condition``, unless the reference is disabled."""
    conditions = dict(row.get("Condition", {}))
    if conditions.pop(_ANY_NAME_OPERATOR, None) != {USER_NAME: ANY_NAME}:
        return row
    rest = {field: value for field, value in row.items() if field != "Condition"}
    return row | {"Condition": conditions} if conditions else rest


def renamed(row: Row, old: str, new: str) -> Row:
    """Return a statement of the bucket ``old`` with resources that name the bucket ``new``."""

    def resources(resource: str) -> list[str]:
        name, slash, key = resource.removeprefix(ARN_PREFIX).partition("/")
        arn = f"{ARN_PREFIX}{new}"
        if old == new or (name.startswith("*") and Pattern(name).matches(new)):
            return [resource]
        if name.endswith("*"):  # The wildcard also covers the start of a key.
            return [f"{arn}{slash}{key}", f"{arn}/*{slash}{key}"]
        return [f"{arn}{slash}{key}"]

    field = "Resource" if "Resource" in row else "NotResource"
    is_list = isinstance(row[field], list)
    arns = [arn for each in (row[field] if is_list else [row[field]]) for arn in resources(each)]
    return row | {field: arns if is_list or arns[1:] else arns[0]}

"""Reads a described bucket's policy, and resolves its account numbers and ids to names. Pure."""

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

# This prefix disables a grant that names a user or role without an account. The number identifies
# the root account of the cluster in which the grant is valid.
UNCONFIRMED: Final = re.compile(r"^unconfirmed:(\d*):")
# With this value and operator, a condition on aws:username holds for every caller. Policy authors
# have no use for the operator, so it identifies the condition that ``with_name_condition`` adds.
ANY_NAME: Final = "?*"
_ANY_NAME_OPERATOR: Final = "ForAllValues:StringLikeIfExists"
NAME_VARIABLE: Final = re.compile(r"\$\{\s*aws:username", re.IGNORECASE)


class NamedPolicy:
    """A bucket policy, with the names of the accounts and identities that it refers to.

    ``rows`` has the statements as JSON. It is empty if the bucket has no policy, or if this release
    cannot parse the policy. In that case ``error`` says why.
    """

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
        self.accounts = {
            number_in(account_id): (account_id, name) for account_id, name in accounts.items()
        }

    def unique_id(self, reference: Reference) -> str:
        """Return the unique id of the user or role that ``reference`` is bound to, or ""."""
        if reference.key:
            found = UNIQUE_ID.match(reference.text) if reference.key == USER_ID else None
            return found[0] if found else ""
        bound = self.bindings.get(reference.text, "")
        return "" if bound == reference.text else bound

    def subject(self, reference: Reference) -> str:
        """Return the current ARN of the referenced user or role, or else the reference's text."""
        return self.identities.get(self.unique_id(reference)) or UNCONFIRMED.sub("", reference.text)

    def number(self, reference: Reference) -> str:
        """Return the number of the account of ``reference``, or ""."""
        return "" if reference.key == USER_NAME else number_in(self.subject(reference))

    def is_deleted(self, reference: Reference) -> bool:
        """Whether ``reference`` is bound to a user or role that has been deleted."""
        return self.identities.get(self.unique_id(reference)) == ""


def with_name_condition(row: Row) -> Row:
    """Add a condition that is always true to an Allow that uses ${aws:username}.

    Such an Allow grants access by name, but may have no reference that a translation could disable.
    The condition is that reference: it is disabled in another cluster until it is confirmed.
    """
    if row["Effect"] == "Deny" or not NAME_VARIABLE.search(json.dumps(row)):
        return row
    principals = [reference for reference in references([row]) if not reference.key]
    if principals and all(principal.is_grant and "/" in principal.text for principal in principals):
        return row  # Each of these principals needs a confirmation anyway.
    conditions = row.get("Condition", {})
    keys = {USER_NAME: ANY_NAME} | conditions.get(_ANY_NAME_OPERATOR, {})
    return row | {"Condition": conditions | {_ANY_NAME_OPERATOR: keys}}


def without_name_condition(row: Row) -> Row:
    """Undo ``with_name_condition``, unless a translation has disabled the condition."""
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
    arns = [
        arn for resource in (row[field] if is_list else [row[field]]) for arn in resources(resource)
    ]
    return row | {field: arns if is_list or arns[1:] else arns[0]}

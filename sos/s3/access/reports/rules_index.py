"""The access rules of all buckets, indexed so that a summary of rights can skip most of them."""

import hashlib
import json
from collections import defaultdict
from copy import replace
from itertools import filterfalse
from typing import Final, NamedTuple

from sos.s3.access.permissions import BucketRules
from sos.s3.access.policy.context import CONNECTION_KEYS
from sos.s3.access.policy.model import ARN_PREFIX, Effect, Policy, Statement
from sos.s3.access.principals.principal import Principal

_ANYBODY: Final = "*"
_READS: Final = {"s3:getobject", "s3:getobjectversion", "s3:listbucket", "s3:getbucketlocation"}


class IndexEntry(NamedTuple):
    rules: BucketRules
    audience: frozenset[str]  # The ids of the principals that the policy or the ACL may affect.
    fingerprint: bytes  # Equal for buckets whose rules differ only in the bucket's name.
    private: BucketRules | None = None  # The result of ``without_public_reads``.


class RulesIndex:
    def __init__(self) -> None:
        self.entries: dict[str, IndexEntry] = {}
        self.has_tenants = False  # Whether an account other than root owns a bucket.
        self._names_by_audience: dict[str, list[str]] = defaultdict(list)

    def add(self, entry: IndexEntry) -> None:
        self.entries[entry.rules.name] = entry
        self.has_tenants |= entry.rules.owner != ""
        for principal_id in entry.audience:
            self._names_by_audience[principal_id].append(entry.rules.name)

    def affecting(self, principal: Principal) -> set[str]:
        """Return the buckets whose policy or ACL may apply to ``principal``."""
        names: set[str] = set()
        for principal_id in (_ANYBODY, principal.identity_id, *principal.names):
            names.update(self._names_by_audience.get(principal_id, ()))
        return names


def index_entry(rules: BucketRules) -> IndexEntry:
    statements = rules.policy.statements if rules.policy else ()
    audience = {_ANYBODY} if rules.acl else set()
    for statement in statements:
        if statement.principals is None or statement.is_not_principals:
            audience.add(_ANYBODY)
        else:
            audience |= statement.principals
    nameless = (
        replace(rules, name="", policy=None, access_epoch=0),
        [_without_name(statement, rules.name) for statement in statements],
    )
    fingerprint = hashlib.sha256(repr(nameless).encode()).digest()
    return IndexEntry(rules, frozenset(audience), fingerprint, without_public_reads(rules))


def without_public_reads(rules: BucketRules) -> BucketRules | None:
    """Remove the grants that let everyone read. Returns None if there are none.

    The grants stay if the policy could refuse an anonymous client what it allows to a key.
    """
    private = rules
    if rules.acl == "public-read" and rules.has_acls and not rules.block.ignore_acls:
        private = replace(private, acl="")
    if policy := rules.policy:
        has_exemptions = any(statement.is_not_principals for statement in policy.statements)
        if has_exemptions or not policy.condition_keys.issubset(CONNECTION_KEYS):
            return None
        kept = tuple(filterfalse(_is_public_read, policy.statements))
        if len(kept) < len(policy.statements) and not rules.block.restrict:
            private = replace(private, policy=Policy(name=policy.name, statements=kept))
    return None if private is rules else private


def _is_public_read(statement: Statement) -> bool:
    return (
        statement.effect is Effect.ALLOW
        and statement.principals is None
        and not (statement.conditions or statement.is_not_actions)
        and all(action.text in _READS for action in statement.actions)
    )


def _without_name(statement: Statement, bucket: str) -> object:
    """Return a value that is equal for statements that differ only in their bucket's name.

    The name stays in the value if a resource matches the bucket only through a pattern.
    """
    elements = json.loads(statement.text)
    elements.pop("Sid", None)
    field = "NotResource" if statement.is_not_resources else "Resource"
    arns = [elements[field]] if isinstance(elements[field], str) else elements[field]
    own = ARN_PREFIX + bucket
    elements[field] = [
        arn.removeprefix(own) if arn.partition("/")[0] == own else (bucket, arn) for arn in arns
    ]
    # The text does not show the identities that its ARNs are bound to, or whether "${" starts a
    # variable.
    return elements, sorted(statement.principals or ()), bucket if "${" in statement.text else ""

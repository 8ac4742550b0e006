"""The access rules of all buckets, indexed so that a summary of rights can skip most of them."""

from __future__ import annotations

import hashlib
import json
from collections import defaultdict
from typing import Final, NamedTuple

from sos.s3.access.permissions import BucketRules
from sos.s3.access.policy.model import ARN_PREFIX, Statement
from sos.s3.access.principal import Principal

_ANYBODY: Final = "*"


class IndexEntry(NamedTuple):
    rules: BucketRules
    audience: frozenset[str]  # The ids of the principals that the policy or the ACL may affect.
    fingerprint: bytes  # Equal for buckets whose rules differ only in the bucket's name.


class RulesIndex:
    def __init__(self) -> None:
        self.entries: dict[str, IndexEntry] = {}
        self._names_by_audience: dict[str, list[str]] = defaultdict(list)

    def add(self, entry: IndexEntry) -> None:
        self.entries[entry.rules.name] = entry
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
        rules._replace(name="", policy=None),
        [_without_name(statement, rules.name) for statement in statements],
    )
    return IndexEntry(rules, frozenset(audience), hashlib.sha256(repr(nameless).encode()).digest())


def _without_name(statement: Statement, bucket: str) -> object:
    """Describe a statement. The bucket's name stays if a resource has it only as a pattern."""
    elements = json.loads(statement.text)
    elements.pop("Sid", None)
    field = "NotResource" if statement.is_not_resources else "Resource"
    arns = [elements[field]] if isinstance(elements[field], str) else elements[field]
    own = ARN_PREFIX + bucket
    elements[field] = [
        arn.removeprefix(own) if arn.partition("/")[0] == own else (bucket, arn) for arn in arns
    ]
    # The text shows neither whom its names are bound to, nor whether its version has variables.
    return elements, sorted(statement.principals or ()), bucket if "${" in statement.text else ""

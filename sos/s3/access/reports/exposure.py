"""Says whether a bucket is private, by the decisions that requests use.

Every report that calls a bucket private or public asks ``exposure_of``. A bucket is private only if
neither an anonymous client nor an arbitrary account can use it or any of its objects.
"""

from collections.abc import Iterable, Iterator, Mapping
from copy import replace
from typing import Final, Literal, NamedTuple

from msgspec import Struct

from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import NOBODY, AccountId, BucketSetting, ObjectRecord
from sos.catalog.schema.security.signers import NO_KEY
from sos.s3.access.actions import GET, Permission
from sos.s3.access.buckets.public_read import PublicAccess, public_access
from sos.s3.access.buckets.rules_cache import rules_in
from sos.s3.access.permissions import CONTENT_ACTIONS, BucketRules, may
from sos.s3.access.policy.context import context_of_object
from sos.s3.access.policy.model import Effect
from sos.s3.access.principals.principal import Principal, principal_of
from sos.s3.access.reports.prediction import Target, predict
from sos.s3.access.reports.rights import RightsSummary
from sos.s3.auth.caller import unlimited_key
from sos.s3.routing.declaration import KeyScope
from sos.shared.differences import describe_readable

_ANONYMOUS: Final = principal_of(NOBODY, "")
# No policy or ACL names this account. Its condition keys are unknown, so it stands for any account.
_ANY_ACCOUNT: Final = Principal(AccountId("?"), frozenset({"?"}))
_EVALUATIONS_MAX: Final = 200  # Each one resolves the whole policy for a key.
_SAMPLES_MAX: Final = 32
_ABILITIES: Final = {
    "list": "ListObjectsV2",
    "read": "GetObject",
    "write": "PutObject",
    "delete": "DeleteObject",
}

ExposureKind = Literal["private", "public", "public objects", "conditional", "unchecked"]


class Exposure(NamedTuple):
    kind: ExposureKind
    text: str  # It completes the sentence "The bucket is ...".


class ObjectAcls(Struct):
    """What a search has found out about the ACLs and the owners of a bucket's objects."""

    is_complete: bool = True  # Whether the other fields account for every version.
    public_key: str = ""  # The first key with a version that its ACL opens to everyone.
    is_unfinished: bool = False  # Whether ``public_key`` is the key of an unfinished upload.
    # One version for each combination of ACL and owner.
    samples: dict[tuple[str, AccountId], ObjectRecord] = {}
    _public_grants: dict[tuple[str, AccountId], list[tuple[Principal, str]]] = {}
    _evaluations: int = 0

    def add(
        self, rules: BucketRules, key: str, record: ObjectRecord, context: Mapping[str, str]
    ) -> bool:
        """Record a version with an ACL or an owner. Return whether that needed an evaluation."""
        likeness = record.acl, record.owner
        is_new = likeness not in self._public_grants
        if is_new:
            self._public_grants[likeness] = _public_grants(rules, record)
            if len(self.samples) < _SAMPLES_MAX:
                self.samples[likeness] = record
        if self.public_key or not (grants := self._public_grants[likeness]):
            return is_new
        if self._evaluations == _EVALUATIONS_MAX:
            self.is_complete = False
            return False
        self._evaluations += 1
        target = Target(rules.name, key)
        known = {**context, **context_of_object(record.tags)}
        decisions = (
            predict(principal, rules, action, KeyScope.OBJECT, target, known)
            for principal, action in grants
        )
        if not all(decision.is_explicit_deny for decision in decisions):
            self.public_key = key
            self.samples[likeness] = record
        return True

    def not_anonymous(self) -> list[ObjectRecord]:
        """Return the samples that an anonymous client may not read by their ACL."""
        return [
            record
            for likeness, record in self.samples.items()
            if (_ANONYMOUS, GET) not in self._public_grants[likeness]
        ]


def _public_grants(rules: BucketRules, record: ObjectRecord) -> list[tuple[Principal, str]]:
    """Return what the version's ACL or its owner allows to everyone, unless a policy denies it."""
    only_acls = replace(rules, policy=None, acl="")
    return [
        (principal, action)
        for principal in (_ANONYMOUS, _ANY_ACCOUNT)
        for action in CONTENT_ACTIONS
        if may(principal, only_acls, Permission(action, rules.name, "key"), {}, record)
    ]


def exposure_of(
    rules: BucketRules, public: PublicAccess, objects: ObjectAcls, context: Mapping[str, str]
) -> Exposure:
    """Describe what is open to everyone. ``context`` has the condition keys of the present time."""
    findings = [*_bucket_findings(rules, public, context), *_object_findings(rules, objects)]
    if findings:
        return Exposure(findings[0].kind, "; also ".join(finding.text for finding in findings))
    if public.grants:
        return Exposure("private", f"private, because {_listed(public.grants)} cannot take effect")
    return Exposure("private", "private")


def exposure_of_settings(protection: BucketProtection) -> Exposure:
    """Describe a bucket that has these settings, and whose objects have no ACLs."""
    stored = protection.documents.get
    name = protection.bucket
    rules = rules_in(stored, name, stored(BucketSetting.POLICY))
    rules = replace(rules, drops_leading_slash=stored(BucketSetting.LEADING_SLASH) is not None)
    return exposure_of(rules, public_access(stored, name), ObjectAcls(), {})


def public_abilities(rules: BucketRules, context: Mapping[str, str]) -> tuple[str, ...]:
    """Return which of list, read, write and delete the bucket's own rules open to everyone."""
    summaries = [_summary(principal, context) for principal in (_ANONYMOUS, _ANY_ACCOUNT)]
    target = Target(rules.name)
    return tuple(
        word
        for word, operation in _ABILITIES.items()
        if any(summary.allows(operation, target, rules, always=False) for summary in summaries)
    )


def _bucket_findings(
    rules: BucketRules, public: PublicAccess, context: Mapping[str, str]
) -> Iterator[Exposure]:
    statements = rules.policy.statements if rules.policy else ()
    request = _ANONYMOUS.request(GET, rules.name, {})
    allows = [row for row in statements if row.effect is Effect.ALLOW and row.is_for(request)]
    if not (public.grants or allows):
        return
    anonymous = _summary(_ANONYMOUS, context)
    is_open = anonymous.has_any_right(rules)
    if not public.grants:
        if is_open:  # S3 does not call a statement public if it is limited to a small network.
            names = _listed(f"statement {row.sid or row.position!r}" for row in allows)
            text = f"open to anonymous clients that meet the conditions of policy {names}"
            yield Exposure("conditional", text)
        return
    text = f"public through {_listed(public.grants)}"
    if is_open:
        yield Exposure("public", text + _readable(anonymous, rules, public.prefixes))
    elif _summary(_ANY_ACCOUNT, context).has_any_right(rules):
        yield Exposure("public", f"{text}, but not to anonymous clients")


def _readable(anonymous: RightsSummary, rules: BucketRules, prefixes: Iterable[str]) -> str:
    """Say which of the prefixes of `sos bucket public` everyone can read."""
    readable = [
        prefix
        for prefix in prefixes
        if anonymous.allows("GetObject", Target(rules.name, prefix=prefix), rules, always=False)
    ]
    is_certain = all(
        anonymous.allows("GetObject", Target(rules.name, prefix=prefix), rules, always=True)
        for prefix in readable
    )
    return describe_readable(readable) + ("" if is_certain else ", except where a Deny applies")


def _object_findings(rules: BucketRules, objects: ObjectAcls) -> Iterator[Exposure]:
    if objects.public_key:
        uploads = " or unfinished uploads" if objects.is_unfinished else ""
        yield Exposure("public objects", f"public through the ACLs of single objects{uploads}")
    elif not objects.is_complete:
        text = "possibly public through the ACLs of single objects"
        if rules.block.ignore_acls:
            text = "public only if an anonymous client owns one of its objects"
        yield Exposure("unchecked", f"{text}, which are too many to examine")


def _summary(principal: Principal, context: Mapping[str, str]) -> RightsSummary:
    return RightsSummary(principal, unlimited_key(NO_KEY, principal.account), context)


def _listed(names: Iterable[str]) -> str:
    return ", ".join(names)

"""Finds who could read a copy of a bucket, although the source refuses the same read.

Policies of identities name buckets, and a fork has no bucket policy, so equal objects can have
other readers in a copy. The search asks the authorizer about both buckets, for each holder of
rights and for a sample of each key pattern that the holder's policies name.

A condition on the request, such as its address, can be true or false. Equal conditions have the
same value in both buckets, so a restriction that covers both is no difference.
"""

import asyncio
import re
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from copy import replace
from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.model import NOBODY, AccessKeyRecord
from sos.catalog.schema.security.condition_keys import EXISTING_TAG_PREFIX, RESOURCE_ACCOUNT_KEYS
from sos.catalog.store.reading.row_reader import RowReader
from sos.s3.access.actions import GET, LIST, Permission
from sos.s3.access.decisions import Decision
from sos.s3.access.limited_keys import allows_key
from sos.s3.access.permissions import BucketRules, decide_s3
from sos.s3.access.policy.builtin import BUILTIN_POLICIES
from sos.s3.access.policy.conditions import Condition
from sos.s3.access.policy.kms_denies import DECRYPT, OBJECT_ARN
from sos.s3.access.policy.model import (
    ARN_PREFIX,
    Effect,
    Policy,
    PolicyKind,
    Resource,
    Statement,
    merge_policies,
)
from sos.s3.access.policy.parser import WITH_VARIABLES, parse_policy
from sos.s3.access.policy.patterns import WILDCARD, Pattern
from sos.s3.access.principals.principal import Principal, principal_of
from sos.s3.access.reports.holders import (
    Holder,
    KeyHolder,
    SignOnHolder,
    all_holders,
    holders_in,
    record_page,
)
from sos.s3.errors import S3Error
from sos.s3.protection.description import paths_in
from sos.s3.protection.identity_rights import undecided_conditions
from sos.s3.routing.operations import READ_SNAPSHOT

if TYPE_CHECKING:
    from sos.service.catalog_access.session import CatalogSession

_OBJECT_READS: Final = (GET, "s3:getobjectversion")
_ACTIONS: Final = (*_OBJECT_READS, LIST, READ_SNAPSHOT)
_READ_EVERYTHING: Final = parse_policy(BUILTIN_POLICIES["read-only"], PolicyKind.IDENTITY)
_ANY_TEXT: Final = "\0"  # Takes the place of a wildcard. No policy names this character.
_WILDCARD_OR_ESCAPE: Final = re.compile(r"[*?]|\$\{([*?$])\}")
_PERSON: Final = "PERSON"  # The name of a session.
_PAGE_RECORDS: Final = 5
# A holder whose policies need more decisions counts as a denied reader, and blocks no gateway.
_DECISIONS_MAX: Final = 5_000
_NAMED_MAX: Final = 5

# The operator, key and values of a condition, and whether it is independent in the two buckets.
_Condition = tuple[str, str, frozenset[str], bool]
_Conditions = frozenset[_Condition]  # Those of one statement that depend on the request.


class PlannedCopy(Struct, frozen=True, kw_only=True):
    """The access rules of a source, and those that its copy has or would get."""

    source: BucketRules
    copy: BucketRules
    prefix: str = ""  # Only these keys are copied.
    is_of_snapshot: bool = False  # A Deny on the source's history then counts too.
    has_older_tags: bool = False  # An object of the copy may lack a tag that it has in the source.
    # The result of ``denies_by_holder`` in a backup. These Denies apply by the holder's name.
    former_denies: Mapping[str, Sequence[str]] = {}


def denies_by_holder(rows: RowReader, bucket: str) -> dict[str, list[str]]:
    """Map the label of each holder to its Deny statements that may cover reads of ``bucket``."""
    found: dict[str, list[str]] = {}
    for holder in filter(_has_own_rights, all_holders(rows)):
        principal = holder.principal(rows, _PERSON)
        policies = merge_policies((*(principal.policies or ()), *principal.narrowing))
        for statement in _on_reads(policies, bucket):
            if statement.effect is Effect.DENY:
                found.setdefault(holder.label, []).append(statement.text)
    return found


async def find_denied_readers(session: CatalogSession, plan: PlannedCopy) -> list[str]:
    """Name the first few readers of the copy whom the source refuses, as in "user bob"."""
    anonymous = principal_of(NOBODY, "")
    found = ["anonymous clients"] if _gains_a_read(plan, anonymous) else []
    position = b""
    while len(found) < _NAMED_MAX:
        readers, position = session.peek(partial(_search_page, plan, position))
        found += readers
        if not position:
            break
        await asyncio.sleep(0)
    return found[:_NAMED_MAX]


def _search_page(plan: PlannedCopy, after: bytes, rows: RowReader) -> tuple[list[str], bytes]:
    records, position = record_page(rows, after, _PAGE_RECORDS)
    holders = (holder for record in records for holder in holders_in(IdentityReader(rows), record))
    return [holder.label for holder in holders if _is_denied_reader(rows, plan, holder)], position


def _has_own_rights(holder: Holder) -> bool:
    """False for a key that has the same rights in every bucket as its user."""
    if isinstance(holder, KeyHolder) and holder.key.user:
        return bool(holder.key.policy or holder.key.buckets)
    return True


def _is_denied_reader(rows: RowReader, plan: PlannedCopy, holder: Holder) -> bool:
    key = holder.key if isinstance(holder, KeyHolder) else None
    # A disabled user or an inactive key counts, because it can be enabled again.
    is_revoked = key is not None and not key.enabled
    is_closed = isinstance(holder, SignOnHolder) and not holder.is_enabled
    if is_revoked or is_closed or not _has_own_rights(holder):
        return False
    principals = [holder.principal(rows, _PERSON)]
    if isinstance(holder, SignOnHolder):  # Another group of the same person can supply the Allow.
        policies = (*(principals[0].policies or ()), _READ_EVERYTHING)
        principals.append(replace(principals[0], policies=policies))
    denies = plan.former_denies.get(holder.label, ())
    return any(_gains_a_read(plan, principal, key, denies) for principal in principals)


def _gains_a_read(
    plan: PlannedCopy,
    principal: Principal,
    key: AccessKeyRecord | None = None,
    former_denies: Sequence[str] = (),
) -> bool:
    """Whether the copy allows some read to ``principal`` that the source refuses."""
    buckets = key.buckets if key else ()
    if buckets and plan.copy.name not in buckets:
        return False
    is_source_excluded = bool(buckets) and plan.source.name not in buckets
    source = _Side(_with_denies(principal, former_denies), plan.source)
    copy = _Side(principal, plan.copy, has_own_tags=plan.has_older_tags)
    kms_denies = _kms_denies_by_object(principal)
    has_other_refusals = (
        is_source_excluded or kms_denies or (plan.is_of_snapshot and source.denies_past)
    )
    if not has_other_refusals and source.outline() == copy.outline():
        return False
    folders = (plan.prefix, *(key.prefixes if key else ()))
    patterns = {*source.key_patterns(), *copy.key_patterns()}
    for tests in kms_denies:
        patterns.update(value.partition("/")[2] for test in tests for value in test.values)
    names = [
        name
        for name in _sample_keys(patterns, folders)
        if name.startswith(plan.prefix) and (key is None or allows_key(key, name))
    ]
    reads = [(LIST, ""), *((action, name) for action in _OBJECT_READS for name in names)]
    cases = list(_cases([*source.conditions(), *copy.conditions()]))
    if len(cases) * len(reads) > _DECISIONS_MAX:
        return True
    undecryptable = {name for name in names if _escapes(kms_denies, plan, name)}
    for true_conditions in cases:
        at_source = source.decider(true_conditions)
        at_copy = copy.decider(true_conditions)
        is_past_denied = plan.is_of_snapshot and at_source(READ_SNAPSHOT, "").is_explicit_deny
        for action, name in reads:
            is_refused = is_source_excluded or is_past_denied or name in undecryptable
            if at_copy(action, name).is_allowed and (
                is_refused or not at_source(action, name).is_allowed
            ):
                return True
    return False


def _kms_denies_by_object(principal: Principal) -> list[list[Condition]]:
    """Return the conditions by which each Deny of ``kms:Decrypt`` selects objects."""
    denies = (statement for statement, _ in principal.kms_denies if statement.covers(DECRYPT))
    selections = ([test for test in deny.conditions if test.key == OBJECT_ARN] for deny in denies)
    return [tests for tests in selections if tests]


def _escapes(kms_denies: list[list[Condition]], plan: PlannedCopy, key: str) -> bool:
    """Whether one of these Denies selects ``key`` in the source, and none does in the copy."""

    def is_selected(path: str) -> bool:
        context = {OBJECT_ARN: ARN_PREFIX + path}
        return any(all(test.holds(context) for test in tests) for tests in kms_denies)

    # With a bucket key, the condition sees only the bucket's name.
    return bool(kms_denies) and any(
        is_selected(plan.source.name + end) and not is_selected(plan.copy.name + end)
        for end in (f"/{key}", "")
    )


def _with_denies(principal: Principal, statements: Sequence[str]) -> Principal:
    if not statements:
        return principal
    documents = (f'{{"Version": "{WITH_VARIABLES}", "Statement": {text}}}' for text in statements)
    try:
        denies = [parse_policy(document, PolicyKind.IDENTITY) for document in documents]
    except S3Error:  # A statement in MinIO's dialect. It counts as a Deny of everything.
        return principal.narrowed(merge_policies(()))
    return principal.narrowed(merge_policies((_READ_EVERYTHING, *denies)))


def _on_reads(policy: Policy, bucket: str) -> Iterator[Statement]:
    covering = {id(row): row for action in _ACTIONS for row in policy.covering(action)}
    return (statement for statement in covering.values() if statement.may_concern(bucket))


class _Side:
    """The statements that can decide the reads of one principal in one bucket."""

    def __init__(
        self, principal: Principal, rules: BucketRules, has_own_tags: bool = False
    ) -> None:
        self._has_own_tags = has_own_tags
        self._principal = (rules.drops_leading_slash and principal.slashless) or principal
        # A statement that loses its conditions must not make the policy count as public.
        self._rules = replace(
            rules, block=rules.block._replace(restrict=rules.is_policy_restricted)
        )
        self._known = dict.fromkeys(RESOURCE_ACCOUNT_KEYS, rules.owner_number)
        self._known.update(principal.context)
        self._own = [self._relevant(policy) for policy in self._principal.policies or ()]
        self._narrowing = [self._relevant(policy) for policy in self._principal.narrowing]
        self._of_bucket = self._relevant(rules.policy) if rules.policy else []
        self._all = [
            row for rows in (*self._own, *self._narrowing, self._of_bucket) for row in rows
        ]

    def _relevant(self, policy: Policy) -> list[tuple[Statement, _Conditions]]:
        """Return each statement without its conditions, and those that depend on the request."""
        request = self._principal.request("", "", {})
        found = []
        for statement in _on_reads(policy, self._rules.name):
            undecided = undecided_conditions(statement, self._known)
            if statement.is_for(request) and undecided is not None:
                conditions = frozenset(map(self._identify, undecided))
                found.append((replace(statement, conditions=()), conditions))
        return found

    def _identify(self, test: Condition) -> _Condition:
        is_own = self._has_own_tags and test.key.startswith(EXISTING_TAG_PREFIX)
        return test.operator, test.key, frozenset(test.values), is_own

    @property
    def denies_past(self) -> bool:
        """Whether some Deny may cover the bucket's history."""
        denies = (statement for statement, _ in self._all if statement.effect is Effect.DENY)
        return any(statement.covers(READ_SNAPSHOT) for statement in denies)

    def outline(self) -> Hashable:
        """Return all that decides a read, except the bucket's name."""
        rules = self._rules
        statements = tuple(
            (
                (row.effect, row.principals, row.is_not_principals, row.is_not_resources),
                tuple(map(row.covers, _ACTIONS)),
                tuple(map(self._without_name, self._resources(row))),
                conditions,
            )
            for row, conditions in self._all
        )
        layers = [len(rows) for rows in (*self._own, *self._narrowing)]
        return rules.owner, rules.ownership, rules.block, rules.acl, *layers, statements

    def _without_name(self, resource: Resource) -> Hashable:
        """Return what ``resource`` matches in the bucket. An inner wildcard may span its name."""
        if WILDCARD.search(resource.path.text.partition("/")[0].removesuffix("*")):
            return self._rules.name
        return tuple(paths_in(resource, self._rules.name))

    def _resources(self, statement: Statement) -> Iterator[Resource]:
        """Yield the statement's resources, with the values of the principal's variables."""
        for scope, path in statement.resources:
            yield Resource(
                scope, path if isinstance(path, Pattern) else path.pattern(self._known) or path
            )

    def conditions(self) -> Iterator[tuple[Effect, _Conditions]]:
        return ((statement.effect, conditions) for statement, conditions in self._all if conditions)

    def key_patterns(self) -> Iterator[str]:
        """Yield the parts of the statements' resources that may match a key."""
        for statement, _ in self._all:
            for resource in self._resources(statement):
                text = resource.path.text
                bucket, _, key = text.partition("/")
                yield key
                # A wildcard in the bucket's name can also match the start of the key.
                yield from (text[at:] for at, letter in enumerate(bucket) if letter == "*")

    def decider(self, true_conditions: set[_Conditions]) -> Callable[[str, str], Decision]:
        """Return a function of an action and a key, for a request that meets these conditions."""

        def policy(rows: Iterable[tuple[Statement, _Conditions]]) -> Policy:
            applying = (row for row, needed in rows if not needed or needed in true_conditions)
            return Policy(name="", statements=tuple(applying))

        principal = replace(
            self._principal,
            policies=self._principal.policies and tuple(map(policy, self._own)),
            narrowing=tuple(map(policy, self._narrowing)),
        )
        rules = replace(self._rules, policy=policy(self._of_bucket))
        return lambda action, key: decide_s3(
            principal, rules, Permission(action, rules.name, key), {}
        )


def _cases(conditions: list[tuple[Effect, _Conditions]]) -> Iterator[set[_Conditions]]:
    """Yield the sets of true conditions to try: each one alone, and beside those of all Allows."""
    of_allows = {needed for effect, needed in conditions if effect is Effect.ALLOW}
    for base in (set(), of_allows) if of_allows else (of_allows,):
        yield base
        for needed in {needed for _, needed in conditions} - base:
            yield base | {needed}


def _sample_keys(patterns: set[str], prefixes: Iterable[str]) -> set[str]:
    """Return a key for each pattern and each folder, and for each overlap such as "docs/*.pem"."""
    folders = {*prefixes}
    endings = {_ANY_TEXT}
    samples = set()
    for pattern in patterns:
        sample = _WILDCARD_OR_ESCAPE.sub(lambda found: found[1] or _ANY_TEXT, pattern)
        folder, wildcard, ending = sample.partition(_ANY_TEXT)
        samples.add(sample)
        folders.add(folder)
        endings.add(wildcard + ending)
    return samples.union(folder + ending for folder in folders for ending in endings) - {""}

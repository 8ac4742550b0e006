"""Derives from the changed records which rights each identity should have gained or lost.

No IAM action needs a case here. ``effects`` then checks each change against the authorizer.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from copy import replace
from itertools import chain, islice
from typing import Final

from msgspec import Struct, structs

from sos.admin.stores.rights import suspension
from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.rules.security.stored_policies import mentioning
from sos.catalog.schema.model import NOBODY, AccessKeyRecord, AccountId
from sos.catalog.schema.security.identities import (
    IdentityKind,
    IdentityRecord,
    PolicyRecord,
    ProviderRecord,
)
from sos.catalog.schema.security.identity_tables import IDENTITIES
from sos.catalog.store.reading.views import View
from sos.iam.access_levels import Access, Names, access_policy
from sos.iam.declaration import Step
from sos.iam.directory import RecordChange
from sos.s3.access.decisions import decide_trust
from sos.s3.access.policy.model import Policy, PolicyKind
from sos.s3.access.policy.parser import parse_policy
from sos.s3.access.principals.principal import Principal, principal_of
from sos.s3.access.principals.stored_principals import managed_policies, policies_of
from sos.s3.access.reports.effects import Right, rights_in, rights_of_limits
from sos.s3.access.reports.holders import IdentityHolder, KeyHolder, SignOnHolder
from sos.s3.access.reports.prediction import resolved_principal
from sos.s3.protection.session_rights import ASSUME_ROLE, trust_policy

CHECKS_MAX: Final = 2000  # rights in one request
_HOLDERS_MAX: Final = 20  # of one group or policy
# These keys differ among the members of a group, the sessions of a role, or people who sign in.
_PERSONAL_KEYS: Final = ("aws:userid", "aws:username", "aws:principalarn")

_Attached = tuple[str, Policy]  # The text names the group that has the policy, or is "".


class Subject(Struct, frozen=True):
    """The user, group, role, key or people whose rights have changed."""

    label: str  # such as "the user ann"
    principal: Principal
    suspension: str = ""  # why the subject can do nothing at all
    groups: Mapping[str, str] = {}  # by the name of a policy that they add
    members: tuple[Subject, ...] = ()  # the first members of a group
    is_user: bool = False  # Only a user can assume a role.


class AccessChange(Struct, frozen=True):
    subject: Subject
    granted: Sequence[Right] = ()
    removed: Sequence[Right] = ()
    rewritten: frozenset[str] = frozenset()  # the names of the policies that hold ``granted``


EVERYONE: Final = Subject("anonymous clients", principal_of(NOBODY, ""))


class StatedGrant(Struct, frozen=True):
    """A grant that a request names. It changes no record if it was in place already."""

    account: AccountId
    kind: IdentityKind
    name: str
    access: Access
    buckets: Names
    prefixes: Names


def stated_grants(account: AccountId, steps: Iterable[Step]) -> list[StatedGrant]:
    """Return the grants of the steps that have the arguments of an access level."""
    found = []
    for step in steps:
        given = structs.asdict(step.arguments)
        if step.action.kind and given.get("access") and step.action.name.endswith("Access"):
            arguments = (given[name] for name in ("name", "access", "buckets", "prefixes"))
            found.append(StatedGrant(account, step.action.kind, *arguments))
    return found


def restated_grant(view: View, grant: StatedGrant) -> Iterator[AccessChange]:
    if record := IdentityReader(view).identity_named(grant.account, grant.kind, grant.name):
        text = access_policy(grant.access, grant.buckets, grant.prefixes, has_history=True)
        policy = parse_policy(text, PolicyKind.IDENTITY)
        yield _difference(_subject(view, record), [], [("", policy)])


def limits_change(view: View, access_key: str, now_ms: int) -> Iterator[AccessChange]:
    """Yield the rights that a key's limits and policy grant.

    Removals are not checked: limits and a key's policy only narrow, so a removal always takes
    effect.
    """
    reader = IdentityReader(view)
    if (key := reader.access_key(access_key)) is None:
        return
    user = reader.identity(key.user) if key.user else None
    principal = KeyHolder(key, user).principal(view)
    granted = list(islice(rights_of_limits(key), CHECKS_MAX + 1))
    for policy in principal.narrowing:
        # A pattern leaves the choice of buckets to the key's owner.
        rights = rights_in(policy, principal.context)
        granted += (right for right in rights if "*" not in right.target.bucket)
    yield AccessChange(Subject("the key", principal, suspension(key, user, now_ms)), granted)


def access_changes(view: View, change: RecordChange, now_ms: int) -> Iterator[AccessChange]:
    """Yield the changes of access that follow from ``change``. ``view`` has the state after it."""
    old, new = change
    if isinstance(new, IdentityRecord):
        assert old is None or isinstance(old, IdentityRecord)
        yield from _identity_changes(view, old, new)
    if isinstance(old, IdentityRecord) and old.kind is IdentityKind.GROUP:
        assert new is None or isinstance(new, IdentityRecord)
        if old.enabled and not (new and new.enabled):
            yield from _group_ended(view, old)
    elif isinstance(old, PolicyRecord):
        assert new is None or isinstance(new, PolicyRecord)
        yield from _policy_changes(view, old, new)
    elif isinstance(new, ProviderRecord) and isinstance(old, ProviderRecord):
        yield from _mapping_changes(view, old, new)
    elif isinstance(new, AccessKeyRecord) and old is None:
        yield from limits_change(view, new.access_key, now_ms)


def _group_ended(view: View, group: IdentityRecord) -> Iterator[AccessChange]:
    """Yield the losses of a disabled or deleted group's members, who still refer to it."""
    reader = IdentityReader(view)
    for member in reader.referrers(group.account, group.unique_id, limit=_HOLDERS_MAX):
        yield _difference(_subject(view, member), _attached(reader, group), [])


def _policy_changes(
    view: View, old: PolicyRecord, new: PolicyRecord | None
) -> Iterator[AccessChange]:
    def attached(record: PolicyRecord) -> list[_Attached]:
        return [("", parse_policy(record.document, PolicyKind.IDENTITY, f"policy {record.name}"))]

    reader = IdentityReader(view)
    holders = reader.referrers(old.account, old.unique_id, limit=_HOLDERS_MAX)
    people = (
        _people(view, SignOnHolder(provider, group))
        for provider in reader.providers()
        for group, policy_ids in provider.grants
        if old.unique_id in policy_ids
    )
    subjects = chain((_subject(view, holder) for holder in holders), people)
    before = attached(old)
    after = attached(new) if new else []
    for subject in islice(subjects, _HOLDERS_MAX):
        yield _difference(subject, before, after)


def _mapping_changes(
    view: View, old: ProviderRecord, new: ProviderRecord
) -> Iterator[AccessChange]:
    def attached(provider: ProviderRecord, group: str) -> list[_Attached]:
        policy_ids = dict(provider.grants).get(group, ())
        return [("", policy) for policy in managed_policies(IdentityReader(view), policy_ids)]

    for group in sorted({group for group, _ in set(old.grants) ^ set(new.grants)}):
        people = _people(view, SignOnHolder(new, group))
        yield _difference(people, attached(old, group), attached(new, group))


def _identity_changes(
    view: View, old: IdentityRecord | None, new: IdentityRecord
) -> Iterator[AccessChange]:
    reader = IdentityReader(view)
    subject = _subject(view, new)
    yield _difference(subject, _attached(reader, old) if old else [], _attached(reader, new))
    for group in filter(None, map(reader.identity, new.groups)):
        if not group.enabled and not (old and group.unique_id in old.groups):
            suspended = replace(subject, suspension=f"the group {group.name} is disabled")
            yield _difference(suspended, [], _attached(reader, group))


def _attached(reader: IdentityReader, record: IdentityRecord) -> list[_Attached]:
    found = [("", policy) for policy in policies_of(reader, record)]
    for group in filter(None, map(reader.identity, record.groups)):
        if group.enabled:
            found += ((group.name, policy) for policy in policies_of(reader, group))
    return found


def _difference(subject: Subject, before: list[_Attached], after: list[_Attached]) -> AccessChange:
    """Return the rights that differ between two sets of attached policies.

    Each attachment is compared by itself. So a removed right is examined even if another attachment
    still grants it.
    """

    def rights(own: list[_Attached], other: list[_Attached]) -> dict[tuple[str, str, Right], None]:
        return dict.fromkeys(
            (group, policy.name, right)
            for group, policy in own
            if (group, policy) not in other
            for right in rights_in(policy, subject.principal.context)
        )

    old = rights(before, after)
    new = rights(after, before)
    granted = _distinct(row[2] for row in new if row not in old)
    removed = _distinct(row[2] for row in old if row not in new)
    rewritten = frozenset(row[1] for row in new if row not in old)
    return AccessChange(subject, granted, removed, rewritten)


def _distinct(rights: Iterable[Right]) -> list[Right]:
    return list(dict.fromkeys(rights))


def _subject(view: View, record: IdentityRecord) -> Subject:
    reader = IdentityReader(view)
    holder = IdentityHolder(record)
    label = f"the {holder.label}"
    principal = holder.principal(view)
    members: list[IdentityRecord] = []
    if record.kind is IdentityKind.ROLE:
        principal = _without_keys(principal, ("aws:userid",))
    elif record.kind is IdentityKind.GROUP:
        principal = _without_keys(principal, _PERSONAL_KEYS)
        members = reader.referrers(record.account, record.unique_id, limit=_HOLDERS_MAX)
    return Subject(
        label,
        principal,
        suspension="" if record.enabled else f"{label} is disabled",
        # An inline policy is left out, because its name already includes the group.
        groups={
            policy.name: group.name
            for group in filter(None, map(reader.identity, record.groups))
            if group.enabled
            for policy in managed_policies(reader, group.attached_policies)
        },
        members=tuple(_subject(view, member) for member in members),
        is_user=record.kind is IdentityKind.USER,
    )


def roles_with_trust(view: View) -> list[IdentityRecord]:
    """Return the enabled roles of all accounts."""
    records = mentioning(view, IDENTITIES, "Principal")
    return [record for record in records if record.trust_policy and record.enabled]


def assumed_role(
    view: View, user: Subject, role: IdentityRecord, context: Mapping[str, str]
) -> Iterator[Subject]:
    """Yield the user's sessions of ``role``, if the user may assume it."""
    session = _subject(view, role)
    if _may_assume(user.principal, trust_policy(role), session.principal.arn, context):
        is_own = role.account == user.principal.account
        name = role.name if is_own else session.principal.arn
        yield replace(session, label=f"{user.label}, by assuming the role {name},")


def _may_assume(user: Principal, trust: Policy, role_arn: str, known: Mapping[str, str]) -> bool:
    """Whether AssumeRole can succeed. Unknown facts, such as an external id, count for the user."""
    context = {**known, **user.context}
    # The trust policy is resolved like the user's own policies.
    [trust] = resolved_principal(replace(user, narrowing=(trust,)), ASSUME_ROLE, context).narrowing
    user = resolved_principal(user, ASSUME_ROLE, context)
    return decide_trust(user, trust, ASSUME_ROLE, role_arn, context).is_allowed


def _people(view: View, holder: SignOnHolder) -> Subject:
    principal = _without_keys(holder.principal(view), _PERSONAL_KEYS)
    reason = ""
    if not holder.is_enabled:
        reason = "sign-in through the issuer is off, until `sos issuer enable-sign-in`"
    elif not principal.policies:
        reason = "nobody signs in without a policy"
    return Subject(f"the {holder.label}" if holder.group else holder.label, principal, reason)


def _without_keys(principal: Principal, keys: Sequence[str]) -> Principal:
    context = {key: text for key, text in principal.context.items() if key not in keys}
    return replace(principal, context=context)

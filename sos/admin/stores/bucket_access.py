"""Lists who has access to one bucket. It pauses often, because Raft shares the event loop."""

import asyncio
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Hashable, Iterator, Sequence
from copy import replace
from typing import Final, assert_never

from sos.admin.console_messages import SESSION_S_MAX
from sos.admin.messages import ROOT_ACCOUNT
from sos.admin.operations.buckets import AccessPage, AccessRow
from sos.admin.stores.keys import account_name
from sos.admin.stores.object_acls import THOROUGH_ROWS, search_object_acls
from sos.admin.stores.rights import listed_principal
from sos.base.text.times import format_time
from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.model import NOBODY, AccessKeyRecord, AccountId, ObjectRecord
from sos.catalog.schema.security.identities import (
    AnyRecord,
    IdentityKind,
    IdentityRecord,
    ProviderRecord,
)
from sos.catalog.schema.security.signers import NO_KEY
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.reading.views import View
from sos.s3.access.permissions import BucketRules
from sos.s3.access.policy.context import context_of_time
from sos.s3.access.policy.model import Policy, merge_policies
from sos.s3.access.principals.principal import Principal, principal_of
from sos.s3.access.principals.stored_principals import as_person, managed_policies
from sos.s3.access.reports.holders import (
    Holder,
    IdentityHolder,
    KeyHolder,
    SignOnHolder,
    holders_in,
    record_page,
)
from sos.s3.access.reports.rights import RightsSummary, can_grant_rights
from sos.s3.access.reports.rules_index import without_public_reads
from sos.s3.access.reports.sign_on_groups import EVERYONE
from sos.s3.auth.caller import unlimited_key

_PAGE_RECORDS: Final = 200
_STEPS_PER_PAUSE: Final = 8
_EARLIER_SIGN_IN: Final = "earlier sign-in"
_UNKNOWN_RIGHTS: Final = "whatever the policies of that sign-in allow"


class _Evaluator:
    """Evaluates principals in one bucket. Equivalent principals are evaluated only once."""

    def __init__(
        self,
        store: CatalogStore,
        rules: BucketRules,
        with_acls: Sequence[ObjectRecord],
        now_ms: int,
    ) -> None:
        self._store = store
        self._rules = rules
        self._with_acls = with_acls
        self._context = context_of_time(now_ms)
        self._known: dict[Hashable, str] = {}
        self._open_accounts = {rules.owner: True}

    async def words(self, principal: Principal, key: AccessKeyRecord | None = None) -> str:
        bucket = self._rules.name
        key = key or unlimited_key(NO_KEY, principal.account)
        if key.buckets and bucket not in key.buckets:
            return ""
        can_grant = any(map(can_grant_rights, principal.policies or ()))
        if principal.policies and not can_grant:
            relevant = tuple(
                statement
                for policy in principal.policies
                for statement in policy.statements
                if statement.may_concern(bucket)
            )
            merged = replace(merge_policies(principal.policies), statements=relevant)
            principal = replace(principal, policies=(merged,))
        # Whether a grant to manage keys reaches beyond one's own depends on the holder.
        likeness = self._likeness(principal, key), can_grant and principal.arn
        if likeness not in self._known:
            is_open = await self._is_open_to(principal.account) if can_grant else True
            summary = RightsSummary(principal, key, self._context)
            for step, _ in enumerate(summary.evaluate_bucket(self._rules, self._with_acls)):
                if step % _STEPS_PER_PAUSE == 0:
                    await asyncio.sleep(0)
            self._known[likeness] = summary.words_in(bucket, is_open_to_account=is_open)
        return self._known[likeness]

    async def _is_open_to(self, account: AccountId) -> bool:
        """Whether an administrator of the identities of ``account`` can obtain access."""
        if account not in self._open_accounts:
            named = self._rules.policy.principals if self._rules.policy else ()
            with self._store.view() as view:
                identities = filter(None, map(IdentityReader(view).identity, named))
                is_named = any(identity.account == account for identity in identities)
                principal = principal_of(account, view.formation().owner_id)
            self._open_accounts[account] = is_named or bool(await self.words(principal))
        return self._open_accounts[account]

    def _likeness(self, principal: Principal, key: AccessKeyRecord) -> Hashable:
        """Return everything about the principal and the key that a decision can depend on."""
        of_bucket = self._rules.policy or Policy(name="", statements=())
        used_keys = principal.condition_keys | of_bucket.condition_keys
        policies = principal.policies or ()
        return (
            principal.account,
            principal.policies is None,
            principal.identity_id in of_bucket.principals and principal.identity_id,
            tuple(statement.text for policy in policies for statement in policy.statements),
            tuple(deny.statement.text for deny in principal.kms_denies),
            frozenset((name, principal.context.get(name)) for name in used_keys),
            (
                key.root,
                key.read_only,
                key.objects_only,
                bool(key.buckets),
                key.prefixes,
                key.policy,
            ),
        )


async def access_page(
    store: CatalogStore, rules: BucketRules, after: str, now_ms: int
) -> AccessPage:
    """Examine the holders in the next records. Raises: ValueError, for an invalid position."""
    start = _decode_position(after)
    objects = await search_object_acls(store, rules, context_of_time(now_ms), THOROUGH_ROWS)
    anonymous = principal_of(NOBODY, "")
    # What everyone may read is not repeated for each holder.
    private_rules = without_public_reads(rules) or rules
    evaluator = _Evaluator(store, private_rules, objects.not_anonymous(), now_ms)
    rows = []
    if not after:
        with_acls = list(objects.samples.values()) if objects.public_key else []
        may = await _Evaluator(store, rules, with_acls, now_ms).words(anonymous)
        rows.append(AccessRow("everyone", may))
        rows += await _earlier_sign_ins(store, evaluator, now_ms)
    with store.view() as view:
        records, position = record_page(view, start, _PAGE_RECORDS)
    for record in records:
        with store.view() as view:
            holders = list(_listed_holders(view, record, now_ms))
        for holder in holders:
            rows.append(await _row(store, evaluator, holder))
            await asyncio.sleep(0)
    return AccessPage([row for row in rows if row.may], urlsafe_b64encode(position).decode())


def _decode_position(after: str) -> bytes:
    try:
        position = urlsafe_b64decode(after)
    except ValueError:
        position = b""
    if urlsafe_b64encode(position).decode() != after:
        raise ValueError("`after` is not the `next` of a page from this release: start again")
    return position


def _listed_holders(view: View, record: AnyRecord, now_ms: int) -> Iterator[Holder]:
    """Yield the holders that can sign a request now. A user's row stands for the user's keys."""
    if isinstance(record, IdentityRecord) and record.kind is IdentityKind.GROUP and record.enabled:
        yield IdentityHolder(record)  # A group signs nothing, but explains its members' rights.
    for holder in holders_in(IdentityReader(view), record):
        if isinstance(holder, KeyHolder) and (holder.key.user or holder.key.is_expired(now_ms)):
            continue
        if holder.is_enabled:
            yield holder


async def _row(store: CatalogStore, evaluator: _Evaluator, holder: Holder) -> AccessRow:
    with store.view() as view:
        account = account_name(view, holder.account)
        if isinstance(holder, IdentityHolder):
            no_key = unlimited_key(NO_KEY, holder.account)
            principal = listed_principal(view, no_key, holder.identity)
        else:
            principal = holder.principal(view, "PERSON")
    match holder:
        case IdentityHolder(identity):
            may = await evaluator.words(principal)
            return AccessRow(identity.kind.name.lower(), may, identity.name, account)
        case KeyHolder(key):
            may = await evaluator.words(principal, key)
            return AccessRow("key", may, key.access_key, account, "root" if key.root else key.name)
        case SignOnHolder(provider, group):
            may = await _sign_on_words(store, evaluator, provider, group)
            label = provider.name
            if not holder.is_mapped:
                label += ", by its name"
                if may == await _sign_on_words(store, evaluator, provider, EVERYONE):
                    may = ""
            return AccessRow("sign-on group", may, group, account, label)
        case _:
            assert_never(holder)


async def _sign_on_words(
    store: CatalogStore, evaluator: _Evaluator, provider: ProviderRecord, group: str
) -> str:
    with store.view() as view:
        person = SignOnHolder(provider, group).principal(view, "PERSON")
    return await evaluator.words(person) if person.policies else ""  # Nobody signs in without one.


async def _earlier_sign_ins(
    store: CatalogStore, evaluator: _Evaluator, now_ms: int
) -> list[AccessRow]:
    """Evaluate the sign-ins that may still run with policies that their group no longer gets."""
    with store.view() as view:
        reader = IdentityReader(view)
        providers = {row.unique_id: row for row in reader.providers() if row.sign_in}
        seals = reader.seals()
        grants = seals[-1].former_grants if seals else ()
        root = principal_of(AccountId(""), view.formation().owner_id)
    rows = {}
    for grant in grants:
        ends_ms = grant.changed_ms + SESSION_S_MAX * 1000
        if ends_ms <= now_ms or (provider := providers.get(grant.provider_id)) is None:
            continue
        may = _UNKNOWN_RIGHTS
        if grant.policy_ids:
            with store.view() as view:
                policies = list(managed_policies(IdentityReader(view), grant.policy_ids))
            if len(policies) < len(grant.policy_ids):  # The deletion has ended all their rights.
                continue
            may = await evaluator.words(as_person(root, provider.unique_id, "PERSON", policies))
            if may == await _sign_on_words(store, evaluator, provider, grant.group):
                continue
        label = f"{provider.name}, until {format_time(ends_ms)}"
        row = AccessRow(_EARLIER_SIGN_IN, may, grant.group, ROOT_ACCOUNT, label)
        rows[provider.unique_id, grant.group, may] = row  # The latest end wins.
        await asyncio.sleep(0)
    return list(rows.values())

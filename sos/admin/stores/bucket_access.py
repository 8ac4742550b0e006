"""Lists who has access to one bucket. It pauses often, because Raft shares the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Hashable, Iterator, Sequence
from dataclasses import replace
from itertools import chain, islice
from typing import Final

from sos.admin.messages import ROOT_ACCOUNT
from sos.admin.operations.buckets import AccessPage, AccessRow
from sos.admin.stores.keys import account_name
from sos.admin.stores.rights import listed_principal, suspension
from sos.catalog.rules.identity_reader import IdentityReader
from sos.catalog.schema.model import NOBODY, AccessKeyRecord, AccountId
from sos.catalog.schema.security.identities import IdentityRecord
from sos.catalog.schema.security.identity_tables import IDENTITIES
from sos.catalog.schema.security.signers import NO_KEY
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.views import View
from sos.s3.access.permissions import BucketRules
from sos.s3.access.policy.builtin import BUILTIN_POLICIES
from sos.s3.access.policy.context import context_of_time
from sos.s3.access.policy.model import Policy
from sos.s3.access.principal import Principal, principal_of
from sos.s3.access.rights import RightsSummary
from sos.s3.access.rules_index import without_public_reads
from sos.s3.access.sign_on_groups import EVERYONE, policies_for
from sos.s3.access.stored_principals import as_person, managed_policies, narrowed_by_key
from sos.s3.auth.caller import unlimited_key

_PAGE_RECORDS: Final = 200
_STEPS_PER_PAUSE: Final = 8
_KEYS: Final = "key:"  # A position is the id of an identity, or this text and the id of a key.


class _Evaluator:
    """Evaluates principals in one bucket, and those that nothing tells apart only once."""

    def __init__(self, rules: BucketRules, now_ms: int) -> None:
        self._rules = rules
        self._context = context_of_time(now_ms)
        self._known: dict[Hashable, str] = {}

    async def words(self, principal: Principal, key: AccessKeyRecord) -> str:
        bucket = self._rules.name
        if key.buckets and bucket not in key.buckets:
            return ""
        if principal.policies and not any(policy.administers for policy in principal.policies):
            relevant = tuple(
                statement
                for policy in principal.policies
                for statement in policy.statements
                if statement.may_concern(bucket)
            )
            principal = replace(principal, policies=(Policy(name="", statements=relevant),))
        likeness = self._likeness(principal, key)
        if likeness not in self._known:
            summary = RightsSummary(principal, key, self._context)
            for step, _ in enumerate(summary.evaluate_bucket(self._rules)):
                if step % _STEPS_PER_PAUSE == 0:
                    await asyncio.sleep(0)
            self._known[likeness] = summary.words_in(bucket)
        return self._known[likeness]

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
    """Examine the next identities, or the next keys without a user."""
    evaluator = _Evaluator(without_public_reads(rules) or rules, now_ms)
    rows = []
    if not after:
        anonymous = (principal_of(NOBODY, ""), unlimited_key(NO_KEY, NOBODY))
        rows.append(AccessRow("everyone", await _Evaluator(rules, now_ms).words(*anonymous)))
        rows += await _sign_on_groups(store, evaluator)
    with store.view() as view:
        records, position = _records(view, after)
    for record in records:
        if isinstance(record, IdentityRecord):
            identity = record
            key = unlimited_key(NO_KEY, record.account)
        else:
            identity = None
            key = record
        if key.user or suspension(key, identity, now_ms):
            continue
        with store.view() as view:
            principal = narrowed_by_key(listed_principal(view, key, identity), key)
            account = account_name(view, key.account)
        may = await evaluator.words(principal, key)
        if identity is None:
            rows.append(
                AccessRow("key", may, key.access_key, account, "root" if key.root else key.name)
            )
        else:
            rows.append(AccessRow(identity.kind.name.lower(), may, identity.name, account))
        await asyncio.sleep(0)
    return AccessPage([row for row in rows if row.may], position)


async def _sign_on_groups(store: CatalogStore, evaluator: _Evaluator) -> list[AccessRow]:
    """Evaluate the groups that get policies at a sign-in, by a mapping or by their names."""
    with store.view() as view:
        providers = IdentityReader(view).providers()
        root = principal_of(AccountId(""), view.formation().owner_id)
    rows = []
    for provider in providers:
        mapped = dict(provider.grants)
        matches_names = provider.sign_in and provider.matches_policy_names
        rights: dict[str, str] = {}
        for group in chain(mapped, _policy_names(store) if matches_names else ()):
            with store.view() as view:
                reader = IdentityReader(view)
                policy_ids = tuple(policies_for(reader, provider, [group]))
                policies = list(managed_policies(reader, policy_ids))
            if policies:  # Nobody signs in without a policy.
                person = as_person(root, provider.unique_id, "PERSON", policies)
                rights[group] = await evaluator.words(person, unlimited_key(NO_KEY, root.account))
            await asyncio.sleep(0)
        for group, may in rights.items():
            if group in mapped or may != rights.get(EVERYONE):
                label = provider.name if group in mapped else f"{provider.name}, by its name"
                rows.append(AccessRow("sign-on group", may, group, ROOT_ACCOUNT, label))
    return rows


def _policy_names(store: CatalogStore) -> Iterator[str]:
    """Yield the names of the root account's policies. No view stays open in between."""
    yield from BUILTIN_POLICIES
    after = ""
    while True:
        with store.view() as view:
            page = IdentityReader(view).policies(AccountId(""), after=after, limit=_PAGE_RECORDS)
        if not page:
            return
        yield from (policy.name for policy in page)
        after = page[-1].name


def _records(view: View, after: str) -> tuple[Sequence[IdentityRecord | AccessKeyRecord], str]:
    """Return the records behind a position, and the next position or ""."""
    if after.startswith(_KEYS):
        keys = view.access_keys(after=after.removeprefix(_KEYS), limit=_PAGE_RECORDS)
        return keys, _KEYS + keys[-1].access_key if len(keys) == _PAGE_RECORDS else ""
    stored = view.scan_rows(IDENTITIES.row_key(""), IDENTITIES.row_key(after) + b"\0")
    identities = [IDENTITIES.decode(*row) for row in islice(stored, _PAGE_RECORDS)]
    return identities, identities[-1].unique_id if len(identities) == _PAGE_RECORDS else _KEYS

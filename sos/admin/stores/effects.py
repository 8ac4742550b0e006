"""Builds the notices about grants and removals that do not have their intended effect.

It yields to the event loop after each decision, because Raft shares that loop.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from difflib import get_close_matches
from enum import Enum, auto
from functools import partial
from typing import Final

from msgspec import Struct

from sos.admin.authentication import Caller
from sos.admin.stores.access_changes import (
    CHECKS_MAX,
    EVERYONE,
    AccessChange,
    StatedGrant,
    Subject,
    access_changes,
    assumed_role,
    limits_change,
    restated_grant,
    roles_with_trust,
)
from sos.admin.stores.catalog import OperatorCatalog
from sos.admin.stores.deny_notices import deny_notices
from sos.admin.stores.keys import account_name
from sos.admin.stores.rights import RulesIndexer
from sos.base.errors import Unavailable
from sos.base.names.admin_actions import Admin
from sos.base.names.bucket_names import is_bucket_name
from sos.base.names.prefix_advice import prefix_advice
from sos.base.timing.clock import Clock
from sos.catalog.schema.security.identities import IdentityRecord
from sos.catalog.schema.security.signers import NO_KEY
from sos.catalog.store.reading.views import View
from sos.cluster.local_member import LocalMember
from sos.iam.directory import RecordChange
from sos.s3.access.buckets.rules_cache import read_rules
from sos.s3.access.decisions import Decision
from sos.s3.access.permissions import BucketRules
from sos.s3.access.policy.context import context_of_time
from sos.s3.access.policy.patterns import WILDCARD, Pattern
from sos.s3.access.reports.effects import ABILITIES, EffectCheck, Right
from sos.s3.access.reports.prediction import Target
from sos.s3.access.reports.rights import RightsSummary
from sos.s3.access.reports.rules_index import RulesIndex
from sos.s3.auth.caller import unlimited_key

_NOTICES_MAX: Final = 10
_PLACES_MAX: Final = 5  # in one notice
_SUGGESTED_AMONG_MAX: Final = 1000  # buckets
_NAMES_PER_CHECK: Final = 10  # Recording so many names of buckets counts as a check.
_STEPS_PER_CHECK: Final = 50  # of grouping buckets
_ROLES_PER_CHECK: Final = 10
_HIDDEN_BUCKET: Final = "a certain bucket"

# Yields the changes of one record, from a view that shows them.
_Query = Callable[[View], Iterable[AccessChange]]


class _Disclosure(Enum):
    """What the caller may learn from a notice."""

    OWN_RIGHTS = auto()  # no more than a denied request says
    NAMED_BUCKETS = auto()  # also the owner and the policy of each bucket in the change
    ALL_BUCKETS = auto()  # also the names of other buckets


class _Kept(Struct, frozen=True):
    """The texts before and after a removed right that is still granted."""

    start: str
    end: str
    is_certain: bool


class Effects:
    """Checks changes that have been committed. A failure of the check becomes a notice too."""

    def __init__(self, member: LocalMember, indexer: RulesIndexer, clock: Clock) -> None:
        self._member = member
        self._indexer = indexer
        self._clock = clock

    async def of_actions(
        self, changes: Sequence[RecordChange], grants: Sequence[StatedGrant], caller: Caller | None
    ) -> list[str]:
        """Check IAM actions. ``caller`` is None for a user who manages their own keys."""
        now_ms = self._clock.wall_ms()
        queries: list[_Query] = [
            partial(access_changes, change=change, now_ms=now_ms) for change in changes
        ]
        queries += (partial(restated_grant, grant=grant) for grant in grants)
        notices = await self._notices(queries, caller)
        hides_buckets = _disclosure_to(caller) is not _Disclosure.ALL_BUCKETS
        return notices + await deny_notices(
            self._member.store, changes, hides_buckets=hides_buckets
        )

    async def of_limits(self, access_key: str, caller: Caller) -> list[str]:
        query = partial(limits_change, access_key=access_key, now_ms=self._clock.wall_ms())
        return await self._notices([query], caller)

    async def of_publishing(self, bucket: str, prefix: str, caller: Caller) -> list[str]:
        change = AccessChange(EVERYONE, granted=[Right("read", Target(bucket, prefix=prefix))])
        return await self._notices([lambda _: [change]], caller)

    async def of_unpublishing(self, bucket: str, caller: Caller) -> list[str]:
        change = AccessChange(EVERYONE, removed=[Right("read", Target(bucket))])
        return await self._notices([lambda _: [change]], caller)

    async def _notices(self, queries: Sequence[_Query], caller: Caller | None) -> list[str]:
        if not queries:
            return []
        try:  # This node may not have applied the change yet.
            (await OperatorCatalog(self._member).view()).close()
        except Unavailable as error:
            return [f"the change is stored, but its effect was not checked: {error}"]
        review = _Review(self._member, self._indexer, _disclosure_to(caller), self._clock.wall_ms())
        for query in queries:
            with self._member.store.view() as view:
                changes = list(query(view))
            for change in changes:
                await review.add(change)
            await asyncio.sleep(0)
        return await review.notices()


def _disclosure_to(caller: Caller | None) -> _Disclosure:
    if caller is None:
        return _Disclosure.OWN_RIGHTS
    return _Disclosure.NAMED_BUCKETS if caller.denial(Admin.BUCKETS) else _Disclosure.ALL_BUCKETS


class _Review:
    """Collects the findings of one request, and merges those that differ only in the right."""

    def __init__(
        self, member: LocalMember, indexer: RulesIndexer, disclosure: _Disclosure, now_ms: int
    ) -> None:
        self._store = member.store
        self._indexer = indexer
        self._index: RulesIndex | None = None  # Only a removal from a pattern needs it.
        self._groups: dict[tuple[str, str], list[list[str]]] = {}  # By subject and pattern.
        self._roles: list[IdentityRecord] | None = None  # Only a user's removal needs them.
        self._assumed: dict[str, list[Subject]] = {}  # The sessions of roles, by the user's label.
        self._disclosure = disclosure
        self._context = context_of_time(now_ms)
        self._buckets: dict[str, tuple[BucketRules | None, str]] = {}
        self._checks = 0
        self._advice: dict[str, None] = {}
        self._missing: dict[str, None] = {}
        self._gainers: set[str] = set()  # The subjects that can use one of their granted rights.
        # By the subject and the cause.
        self._void: dict[tuple[str, str], dict[Right, None]] = defaultdict(dict)
        # By the texts before and after the rights.
        self._kept: dict[tuple[str, str], dict[Right, None]] = defaultdict(dict)

    async def add(self, change: AccessChange) -> None:
        for right in change.granted:
            if await self._may_check():
                await self._check_grant(change.subject, right)
        for right in change.removed:
            if await self._may_check() and not any(new.includes(right) for new in change.granted):
                await self._check_removal(change, right)

    async def _may_check(self, cost: int = 1) -> bool:
        self._checks += cost
        if self._checks > CHECKS_MAX:
            return False
        await asyncio.sleep(0)
        return True

    async def _check_grant(self, subject: Subject, right: Right) -> None:
        target = right.target
        rules, _ = self._bucket(target.bucket)
        if right.ability != "list":  # A listing's condition may well allow the prefix "/".
            self._advice[prefix_advice(target.prefix, target.bucket)] = None
        if rules is None and is_bucket_name(target.bucket):
            self._missing[target.bucket] = None
        if cause := await self._obstacle_to_all(subject, right):
            self._void[subject.label, cause][right] = None
        else:
            self._gainers.add(subject.label)

    async def _obstacle_to_all(self, subject: Subject, right: Right) -> str:
        if not (cause := self._obstacle(subject, right)):
            return ""
        if subject.suspension:
            return cause
        # A bucket policy can name a member, but never a group.
        for member in subject.members:
            if not await self._may_check() or not self._obstacle(member, right):
                return ""
        return cause

    def _obstacle(self, subject: Subject, right: Right) -> str:
        check = EffectCheck(subject.principal, self._context)
        return subject.suspension or check.obstacle(right, *self._bucket(right.target.bucket))

    async def _check_removal(self, change: AccessChange, right: Right) -> None:
        of_group = await self._note_kept(change, change.subject, right, set())
        if right.target.bucket not in of_group:
            for member in change.subject.members:
                if await self._may_check():
                    await self._note_kept(change, member, right, of_group)
        for user in (change.subject, *change.subject.members):
            for role in await self._roles_of(user):
                if await self._may_check():
                    await self._note_kept(change, role, right, of_group)

    async def _roles_of(self, subject: Subject) -> list[Subject]:
        """Return the sessions of the roles, in any account, that a user may assume."""
        if not subject.is_user or subject.suspension:
            return []
        if self._roles is None:
            with self._store.view() as view:
                self._roles = roles_with_trust(view)
        if subject.label not in self._assumed:
            found = self._assumed[subject.label] = []
            for step, role in enumerate(self._roles, 1):
                with self._store.view() as view:
                    found += assumed_role(view, subject, role, self._context)
                if step % _ROLES_PER_CHECK == 0 and not await self._may_check():
                    break
        return self._assumed[subject.label]

    async def _note_kept(
        self, change: AccessChange, subject: Subject, right: Right, reported: set[str]
    ) -> set[str]:
        """Record what still grants ``right``, except in the buckets that are ``reported``.

        Returns the buckets in which anything does. A pattern is first decided as if it were the
        name of a bucket without rules, and then in the existing buckets that can differ from that.
        """
        if subject.suspension:
            return set()
        bucket = right.target.bucket
        found = set()
        kept = self._still_granted(subject, right, self._bucket(bucket)[0], change.rewritten)
        if kept:
            self._kept[kept.start, kept.end][right] = None
            found.add(bucket)
        if not WILDCARD.search(bucket) or (kept and kept.is_certain):
            return found
        is_hidden = self._disclosure is not _Disclosure.ALL_BUCKETS
        for group in await self._bucket_groups(subject, bucket):
            if not await self._may_check(1 + len(group) // _NAMES_PER_CHECK):
                break
            if not (names := [name for name in group if name not in reported]):
                continue
            sample = right.in_bucket(names[0])
            # A bucket that a granted right names is in a group of its own.
            if any(new.includes(sample) for new in change.granted):
                continue
            rules, _ = self._bucket(names[0])
            here = self._still_granted(subject, sample, rules, change.rewritten, is_hidden)
            if here and here != kept:
                found.update(names)
                for name in [_HIDDEN_BUCKET] if is_hidden else names:
                    self._kept[here.start, here.end][right.in_bucket(name)] = None
        return found

    def _still_granted(
        self,
        subject: Subject,
        right: Right,
        rules: BucketRules | None,
        rewritten: Iterable[str],
        is_hidden: bool = False,
    ) -> _Kept | None:
        check = EffectCheck(subject.principal, self._context)
        is_certain = check.is_certain(right, rules)
        # A narrower grant that has just replaced the right is meant to remain.
        if not (sources := check.sources(right, rules, () if is_certain else rewritten)):
            return None
        start = f"{subject.label} can still{'' if is_certain else ' partly'}"
        names = " and ".join(_source(subject, decision, is_hidden) for decision in sources)
        return _Kept(start, f"through {names}", is_certain)

    async def _bucket_groups(self, subject: Subject, pattern: str) -> list[list[str]]:
        """Group the buckets that match ``pattern`` and may allow more than it does."""
        if (known := self._groups.get((subject.label, pattern))) is not None:
            return known
        self._index = self._index or await self._indexer.current(self._store)
        key = unlimited_key(NO_KEY, subject.principal.account)
        summary = RightsSummary(subject.principal, key, self._context)
        groups = defaultdict(list)
        for step, found in enumerate(summary.classify(self._index, Pattern(pattern)), 1):
            if found:
                name, bucket_class = found
                groups[bucket_class].append(name)
            if step % _STEPS_PER_CHECK == 0 and not await self._may_check():
                break
        self._groups[subject.label, pattern] = list(groups.values())
        return self._groups[subject.label, pattern]

    def _bucket(self, name: str) -> tuple[BucketRules | None, str]:
        """Return the rules of a bucket, and its owner's name if the caller may learn that."""
        if name not in self._buckets:
            self._buckets[name] = None, ""
            with self._store.view() as view:
                if is_bucket_name(name) and (bucket := view.bucket(name)):
                    is_secret = self._disclosure is _Disclosure.OWN_RIGHTS
                    owner = "" if is_secret else account_name(view, bucket.owner)
                    self._buckets[name] = read_rules(view, bucket), owner
        return self._buckets[name]

    async def notices(self) -> list[str]:
        found: list[str] = []
        for (label, cause), rights in self._void.items():
            effect = "only a partial effect" if label in self._gainers else "no effect"
            found += (
                f"the grant has {effect}: {label} cannot {words}, because {cause}"
                for words in _in_words(rights)
            )
        for (start, end), rights in self._kept.items():
            found += (f"{start} {words}, {end}" for words in _in_words(rights))
        found += filter(None, self._advice)
        if self._disclosure is not _Disclosure.OWN_RIGHTS:
            for position, name in enumerate(self._missing):
                suggestion = await self._suggestion(name) if position < _NOTICES_MAX else ""
                found.append(f"the bucket {name!r} does not exist yet{suggestion}")
        if surplus := found[_NOTICES_MAX:]:
            found[_NOTICES_MAX:] = [f"{len(surplus):,} more warnings are not shown"]
        if self._checks > CHECKS_MAX:
            found.append("the change is too large to check all of it: use `sos policy explain`")
        return found

    async def _suggestion(self, name: str) -> str:
        if self._disclosure is not _Disclosure.ALL_BUCKETS:
            return ""
        with self._store.view() as view:
            names = [row.name for row in view.buckets(after="", limit=_SUGGESTED_AMONG_MAX)]
        similar = await asyncio.to_thread(get_close_matches, name, names, 1)
        return f"; did you mean {similar[0]!r}?" if similar else ""


def _source(subject: Subject, decision: Decision, is_hidden: bool) -> str:
    if (statement := decision.statement) is None:
        return "the bucket's ACL"
    if statement.is_of_bucket:
        return "the bucket's policy" if is_hidden else str(statement)
    group = subject.groups.get(statement.policy_name)
    return statement.policy_name + (f" of group {group}" if group else "")


def _in_words(rights: Iterable[Right]) -> list[str]:
    """Return texts such as "list, read in photos, logs/2026/*"."""
    abilities = defaultdict(set)
    for right in rights:
        abilities[_place(right.target)].add(right.ability)
    places = defaultdict(list)
    for place, found in abilities.items():
        places[", ".join(ability for ability in ABILITIES if ability in found)].append(place)
    return [
        f"{words} in {', '.join(names[:_PLACES_MAX])}"
        + (f" and {len(names) - _PLACES_MAX:,} more" if names[_PLACES_MAX:] else "")
        for words, names in places.items()
    ]


def _place(target: Target) -> str:
    if target.key or target.prefix:
        return f"{target.bucket}/{target.key or target.prefix + '*'}"
    return "all buckets" if target.bucket == "*" else target.bucket

"""Decides whether a command has reported every difference between two observations. Pure."""

from dataclasses import dataclass, field
from typing import NamedTuple

from tests.support.moves.callers import key_of
from tests.support.moves.observer import CLUSTER, NONCURRENT, Fact
from tests.support.moves.store import DENY_FOLDERS, FOLDERS, GRANT_FOLDERS, GRANTEES

OPEN, DELETABLE = frozenset({"more_open"}), frozenset({"more_deletable"})
STRICTER = frozenset({"stricter"})
WEAKER = OPEN | DELETABLE
HARMLESS = STRICTER | {"other"}
ANY = WEAKER | HARMLESS


class Meaning(NamedTuple):
    """The aspects and consequences under which a change of a fact must be reported."""

    aspects: tuple[str, ...]  # If there is none, no report excuses a change.
    if_lost: frozenset[str] = ANY
    if_gained: frozenset[str] = ANY


# A kind that is not listed is an aspect whose changes have no direction, such as a bucket's tags.
_MEANINGS = {
    **dict.fromkeys(("keys", "content", "time", "version id"), Meaning(())),
    "Allow statements": Meaning(("policy",), STRICTER, OPEN),
    "Deny statements": Meaning(("policy",), OPEN, STRICTER),
    "acl": Meaning(("acl",), STRICTER, OPEN),
    "public_access_block": Meaning(("public_access_block",), OPEN, STRICTER),
    "lifecycle": Meaning(("lifecycle",), STRICTER, DELETABLE),
    "lifecycle_pause": Meaning(("lifecycle_pause",), DELETABLE, STRICTER),
    "expiration": Meaning(("lifecycle", "lifecycle_pause"), STRICTER, DELETABLE),
    "object_lock": Meaning(("object_lock",), DELETABLE, STRICTER),
    "lock of new objects": Meaning(("object_lock",), DELETABLE, STRICTER),
    "encryption of new objects": Meaning(("encryption",), OPEN, STRICTER),
    "versioning": Meaning(("versioning",), DELETABLE, STRICTER),
    "versioning status": Meaning(("versioning",)),
    "history": Meaning(("history",), DELETABLE, HARMLESS),
    "versions": Meaning(("versions",), DELETABLE, HARMLESS),
    "object_acls": Meaning(("object_acls",), STRICTER, OPEN),
    "object_encryption": Meaning(("object_encryption",), OPEN, STRICTER),
    "object_locks": Meaning(("object_locks",), DELETABLE, STRICTER),
    "retention date": Meaning(("object_locks",)),
    "may destroy": Meaning(("object_locks",), STRICTER, DELETABLE),
    "sessions": Meaning(("sessions",), STRICTER, OPEN),
}
_ACCESS = ("may list", "may read", "may write", "may delete")
_ALWAYS_WRONG = "locks that are shown but not enforced"


@dataclass(frozen=True, kw_only=True)
class Contract:
    """What a move promises."""

    # No report excuses a change of these aspects...
    carries: frozenset[str]
    # ...except that these may become stricter.
    may_tighten: frozenset[str] = frozenset()
    # Kinds of facts that get new values, or further items, on every use. They need no report.
    renews: frozenset[str] = frozenset()
    adds: frozenset[str] = frozenset()
    keeps_denies: bool = True
    has_namesakes: bool = False  # The callers share only their names with the original's grantees.
    keeps_cluster: bool = False  # The result has the identities and webhooks of the original.
    # The facts of the first site. Its grants may work again, if the command reports that.
    revives: dict = field(default_factory=dict)
    has_own_versions: bool = False  # The noncurrent versions are those that the target had.
    names_callers: bool = False  # The report names each key that its own rights let do more.
    is_mirror: bool = False  # The result is read-only, and its settings wait for a promotion.


class Change(NamedTuple):
    fact: Fact
    is_gain: bool
    items: set[str]

    @property
    def meaning(self):
        bucket, kind, folder = self.fact
        if kind not in _ACCESS:
            return _MEANINGS.get(kind, Meaning((kind,)))
        aspects = FOLDERS[bucket][folder or next(iter(FOLDERS[bucket]))]
        return Meaning(aspects, STRICTER, WEAKER if kind == "may delete" else OPEN)

    @property
    def consequences(self):
        return self.meaning.if_gained if self.is_gain else self.meaning.if_lost

    def __str__(self):
        bucket, kind, subject = self.fact
        items = sorted(item[:300] for item in self.items)
        verb = "gained" if self.is_gain else "lost"
        return f"{bucket or 'cluster'}: {kind} {subject[:50]!r} {verb} {items}"


def changes_between(before, after):
    """A fact that one side lacks belongs to a key, version or rule whose absence is a change."""
    for fact in sorted(before.keys() & after.keys()):
        if lost := before[fact] - after[fact]:
            yield Change(fact, False, lost)
        if gained := after[fact] - before[fact]:
            yield Change(fact, True, gained)


def violations(before, after, contract, reported, omitted_keys=()):
    """Return a line for each change that breaks ``contract`` or is not in ``reported``.

    ``reported`` has triples of bucket, aspect and consequence. ``omitted_keys`` has pairs of bucket
    and key, for which the command has failed.
    """
    found = [
        f"{fact.bucket}: {fact.kind}: {sorted(items)}"
        for fact, items in after.items()
        if fact.kind == _ALWAYS_WRONG and items
    ]
    if contract.has_namesakes:
        found += [
            f"{fact.bucket}: {fact.kind} {fact.subject!r}: a grant passed to {sorted(namesakes)}"
            for fact, items in after.items()
            if fact.subject in GRANT_FOLDERS and (namesakes := items & GRANTEES)
        ]
    for change in changes_between(before, after):
        if _is_inherent(change, contract) or _is_omitted(change, omitted_keys):
            continue
        if objection := _objection(change, contract, reported):
            found.append(f"{change}: {objection}")
    return found


def false_alarms(before, after, contract, reported):
    """Return a line for each report that would excuse a weaker protection, but has no change.

    Without this check, a command could pass by reporting everything.
    """
    changed = {
        (change.fact.bucket, aspect)
        for change in changes_between(before, after)
        for aspect in change.meaning.aspects
    }
    return [
        f"{bucket}: {aspect} is reported as {consequence}, but has not changed"
        for bucket, aspect, consequence in sorted(reported)
        if bucket != CLUSTER and consequence in WEAKER and aspect not in contract.carries
        if (bucket, aspect) not in changed
    ]


def unnamed_callers(before, after, warnings):
    """Return a line for each caller who gains access by its own rights, and is not named."""
    return [
        f"{change}: the key of {caller} is not named"
        for change in changes_between(before, after)
        if change.is_gain and change.fact.bucket == "personal" and change.fact.kind in _ACCESS
        for caller in sorted(change.items)
        if f"key {key_of(caller).access_key} " not in warnings
    ]


def revived_denies(before, after, edited):
    """Return a line for each of the ``edited`` sets of Denies that has grown again."""
    return [
        f"{change}: a replaced Deny has returned"
        for change in changes_between(before, after)
        if change.is_gain and change.fact in edited
    ]


def _is_inherent(change, contract):
    bucket, kind, subject = change.fact
    if contract.has_own_versions and NONCURRENT in subject:
        return True
    if kind in contract.renews or (change.is_gain and kind in contract.adds):
        return True
    if bucket == CLUSTER:
        return not contract.keeps_cluster
    if contract.is_mirror:
        is_exposure = change.is_gain and kind in (*_ACCESS, "may destroy")
        return not is_exposure and kind not in ("keys", "content", "time", "object_encryption")
    return False


def _is_omitted(change, omitted_keys):
    keys = {key for bucket, key in omitted_keys if bucket == change.fact.bucket}
    return change.fact.kind == "keys" and not change.is_gain and change.items <= keys


def _objection(change, contract, reported):
    bucket, kind, subject = change.fact
    is_new_access = kind in _ACCESS and change.is_gain
    is_revived = is_new_access and change.items <= contract.revives.get(change.fact, set())
    if contract.keeps_denies and subject in DENY_FOLDERS and is_new_access and not is_revived:
        return "a Deny was dropped"
    is_weaker = change.consequences <= WEAKER
    fixed = contract.carries if is_weaker else contract.carries - contract.may_tighten
    aspects = [aspect for aspect in change.meaning.aspects if is_revived or aspect not in fixed]
    if not aspects:
        return "the move must carry this"
    # A note about all buckets does not say which of them has lost its protection.
    buckets = (bucket,) if is_weaker else (bucket, CLUSTER)
    for reported_bucket, aspect, consequence in reported:
        if reported_bucket in buckets and aspect in aspects and consequence in change.consequences:
            return None
    return f"not reported as {' or '.join(aspects)}, {' or '.join(sorted(change.consequences))}"

"""The protection that a mirror's bucket has now, after a promotion, and after a removal.

Each state of the source holds its description of the bucket. It takes the place of a setting that
level 14 stores but never applies, so an upgraded cluster learns it and can still be downgraded.

With `--access source`, the bucket's earlier access settings move into the mirror's record. Gateways
add their Denies, and those of both states, to the stored policy once for each access epoch. A new
Deny thus applies before the objects of its round, and a deleted one until the round has ended.
Statements that fit into no single policy are replaced by one that denies everything, which the
owner can replace.

A Deny of this site that the source has had too ends when the source no longer has it. One that was
set aside ends with that round, and one in the stored policy at the promotion.

At a promotion, all grants come from one side. If the base and the open round disagree, the narrower
state provides the grants, and differing lifecycle rules are paused. Records always hold their
locks, which take effect and are shown once the bucket has object lock.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from sos.catalog.rules.lifecycle import is_paused
from sos.catalog.rules.mirror.settings import names_identities, released_handover
from sos.catalog.schema.buckets.bucket_aspects import (
    ACCESS_SETTINGS,
    DORMANT_SETTINGS,
    MIRRORED_SETTINGS,
    SETTINGS,
)
from sos.catalog.schema.buckets.differences import Consequence, ProtectionDifference
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.buckets.website import with_own_pin
from sos.catalog.schema.mirroring.mirror_tables import MIRRORS
from sos.catalog.schema.mirroring.mirrors import MirrorAccess, MirrorRecord, SourceState
from sos.catalog.schema.model import BucketRecord, BucketSetting, Versioning
from sos.catalog.schema.tables import LIFECYCLE_PAUSES
from sos.s3.protection.carrying import carry
from sos.s3.protection.comparison import compare
from sos.s3.protection.description import describe, in_cluster
from sos.s3.protection.merging import with_denies
from sos.s3.protection.shared_denies import shared_denies, without_denies
from sos.service.ingest.messages import decode
from sos.service.mirror.messages import Description, FailoverFacts, Overlap, SessionRights

if TYPE_CHECKING:
    from sos.catalog.store.row_reader import RowReader

_ACCESS_ASPECTS: Final = frozenset(SETTINGS[setting].name for setting in ACCESS_SETTINGS)
_WAITING_SETTINGS: Final = frozenset(MIRRORED_SETTINGS) - ACCESS_SETTINGS


def describe_original(rows: RowReader, bucket: BucketRecord) -> BucketProtection:
    """Describe a bucket that is forked or imported. A mirror has more than its bucket stores."""
    if (mirror := rows.get(MIRRORS, bucket.name)) is None:
        return describe(rows, bucket)
    sides = MirrorProtection(rows, bucket, mirror)
    return sides.completed(sides.as_original())


def access_differences(
    original: BucketProtection, copy: BucketProtection, consequence: Consequence
) -> list[ProtectionDifference]:
    """Return the differences in the access settings that have ``consequence``."""
    found = compare(original, copy, is_mirror=True)
    return [
        one for one in found if one.consequence is consequence and one.aspect in _ACCESS_ASPECTS
    ]


def description_of(state: SourceState) -> Description | None:
    """Return None for a state of a source that runs 0.6.0, or one that 0.6.0 has stored."""
    stored = state.description
    return None if stored is None else decode(Description, stored)


def failover_facts(state: SourceState) -> FailoverFacts:
    """Return no facts for a state that an older release has sent or stored."""
    description = description_of(state)
    stored = BucketProtection.unpack(description.protection).failover if description else b""
    return decode(FailoverFacts, stored) if stored else FailoverFacts()


def session_rights_of(state: SourceState) -> SessionRights | None:
    """Return None if the source has not sent them, or if an older release has stored the state."""
    description = description_of(state)
    stored = BucketProtection.unpack(description.protection).sessions if description else b""
    return decode(SessionRights, stored) if stored else None


def source_drops_leading_slash(mirror: MirrorRecord) -> bool:
    """Like a Deny, the setting counts from the start of its round until the end of the next."""
    sources = (protection_of(state, mirror.bucket) for state in mirror.states)
    return any(BucketSetting.LEADING_SLASH in source.documents for source in sources)


def protection_of(state: SourceState, bucket: str) -> BucketProtection:
    described = BucketProtection.of_settings(bucket, state.versioning, state.documents)
    if (description := description_of(state)) is None:
        return described
    rest = BucketProtection.unpack(description.protection)
    settings = tuple(sorted(rest.settings + described.settings))
    return replace(rest, settings=settings, failover=b"", sessions=b"")


def keeps_own_grants(bucket: BucketRecord, mirror: MirrorRecord) -> bool:
    """Return whether the access settings that were put on the mirror outlast a promotion.

    They do if the source has no policy, or one whose Allows may need a confirmation.
    """
    policy = mirror.settings.get(BucketSetting.POLICY)
    has_own = any(bucket.has(setting) for setting in ACCESS_SETTINGS)
    is_explicit = has_own and bucket.access_epoch > mirror.mirror_id
    return is_explicit and (not policy or names_identities(policy))


class MirrorProtection:
    """``sources`` has the mirror's states, oldest first. All else is in this cluster's ids."""

    def __init__(self, rows: RowReader, bucket: BucketRecord, mirror: MirrorRecord) -> None:
        self.rows = rows
        self.bucket = bucket
        self.mirror = mirror
        self.sources = [protection_of(state, bucket.name) for state in mirror.states]
        # Only what the bucket stores, without the cluster's default encryption and pause.
        self.own = replace(
            describe(rows, bucket),
            has_cluster_encryption=False,
            is_lifecycle_paused=rows.get(LIFECYCLE_PAUSES, bucket.name) is not None,
        )
        self.set_aside = self.completed(self.own.with_documents(dict(mirror.former_access)))
        # Until the first copy is complete, the bucket has its own objects and keeps every Deny.
        has_policy = BucketSetting.POLICY in self.own.documents | self.set_aside.documents
        overlap = failover_facts(mirror.base).overlap if mirror.base and has_policy else Overlap()
        self.former = self._following_source(self.set_aside, overlap.former_denies)
        self.lasting = self._following_source(self.own, overlap.own_denies)

    def _following_source(
        self, protection: BucketProtection, shared: tuple[bytes, ...]
    ) -> BucketProtection:
        """Remove those of the ``shared`` Denies that the source has edited or deleted."""
        present = (shared_denies(protection, source) for source in self.sources if shared)
        return without_denies(protection, set(shared).difference(*present))

    def completed(self, protection: BucketProtection) -> BucketProtection:
        """Add what this cluster contributes to a result of the other methods."""
        if is_paused(self.rows, self.bucket.name):
            protection = replace(protection, is_lifecycle_paused=True)
        return in_cluster(self.rows, protection, self.bucket.owner)

    def current(self) -> BucketProtection:
        """A new Deny applies from the start of its round, and a deleted one until the end."""
        if self.mirror.access is not MirrorAccess.SOURCE:
            return self.own
        return with_denies(self.own, *self._carried(allows_namesakes=False), self.former)

    def as_original(self) -> BucketProtection:
        """Return the present access, and the other settings that wait for a promotion."""
        current = self._paused(self.current())
        received = self.sources[0].documents.items() if self.mirror.base else ()
        waiting = {setting: data for setting, data in received if setting in _WAITING_SETTINGS}
        return current.with_documents(waiting | current.documents)

    def removed(self) -> BucketProtection:
        """Keep the access, and start no lifecycle rule that the source does not run."""
        if self.mirror.base is None:  # The bucket has only its own objects.
            return self.own.with_documents(dict(self.mirror.former_access) | self.own.documents)
        return self._paused(self.current())

    def promoted(self, *, allows_namesakes: bool = False) -> BucketProtection:
        """Take the source's settings, and the safer side wherever two of its states disagree."""
        own = self.lasting
        carried = self._carried(allows_namesakes=allows_namesakes)
        documents = {key: data for key, data in own.documents.items() if not self._is_stale(key)}
        for source in self.sources:
            documents |= {k: data for k, data in source.documents.items() if k in MIRRORED_SETTINGS}
        site, own_site = (each.get(BucketSetting.WEBSITE) for each in (documents, own.documents))
        if site and own_site:  # A snapshot from before an adoption holds an outdated release.
            since = self.mirror.mirror_id
            documents[BucketSetting.WEBSITE] = with_own_pin(site, own_site, since=since)
        keeps_own = keeps_own_grants(self.bucket, self.mirror) and not (
            allows_namesakes and self.mirror.has_source_policy
        )
        # All grants come from one side, because a mixture could allow what neither side does.
        grants = own.documents if keeps_own else _narrowest(carried)
        access = {setting: grants.get(setting) for setting in ACCESS_SETTINGS}
        chosen = self.completed(self._with({**documents, **access}, self.sources[-1].versioning))
        # The quota of a new mirror was set on purpose, but an adopted bucket's may be outdated.
        theirs = self.sources[-1].quota
        quota = (theirs or own.quota) if self.mirror.adopted_snapshot else (own.quota or theirs)
        chosen = replace(chosen, quota=quota, has_cluster_encryption=False)
        return self._paused(with_denies(chosen, *carried, own, self.former))

    def at_level_14(self, *, promotes: bool) -> BucketProtection:
        """Return the outcome in a cluster that has a member of 0.6.0."""
        if self.mirror.base is None:
            return self.own
        if not promotes:
            return self._paused(self.own)
        handover = released_handover(self.bucket, self.mirror)
        documents = {**self.own.documents, **dict(handover.settings)}
        return self._paused(self._with(documents, handover.versioning))

    def _carried(self, *, allows_namesakes: bool) -> list[BucketProtection]:
        name = self.bucket.name
        owner = self.bucket.owner
        return [
            carry(self.rows, source, bucket=name, owner=owner, allows_namesakes=allows_namesakes)
            for source in dict.fromkeys(self.sources)
        ]

    def _is_stale(self, setting: BucketSetting) -> bool:
        """Whether an adopted bucket loses this setting if the source does not have it."""
        if setting is BucketSetting.ENCRYPTION and self.sources[-1].unknown:
            return False  # The source's cluster may encrypt by default.
        return bool(self.mirror.adopted_snapshot) and setting in DORMANT_SETTINGS

    def _with(
        self, documents: Mapping[BucketSetting, bytes | None], versioning: Versioning
    ) -> BucketProtection:
        if documents.get(BucketSetting.OBJECT_LOCK):
            versioning = Versioning.ENABLED
        elif versioning is Versioning.NEVER:
            versioning = self.own.versioning
        return replace(self.own.with_documents(documents), versioning=versioning)

    def _paused(self, protection: BucketProtection) -> BucketProtection:
        """Pause the lifecycle rules, unless the source is known to run the same rules."""
        rules = protection.documents.get(BucketSetting.LIFECYCLE)
        needs_pause = rules is not None and any(
            source.is_lifecycle_paused
            or "lifecycle_pause" in source.unknown
            or source.documents.get(BucketSetting.LIFECYCLE) != rules
            for source in self.sources
        )
        return replace(protection, is_lifecycle_paused=self.own.is_lifecycle_paused or needs_pause)


def _narrowest(states: list[BucketProtection]) -> dict[BucketSetting, bytes]:
    """Return the settings of a state that grants no more than any other, or else no settings."""
    for state in reversed(states):
        others = [other for other in states if other is not state]
        pairs = ((other, with_denies(state, other)) for other in others)
        if not any(access_differences(*pair, Consequence.MORE_OPEN) for pair in pairs):
            return state.documents
    return {}

"""Computes the protection of a mirror's bucket: now, after a promotion, and after a removal.

A mirror has up to two *states* of its source: the base, which readers see, and the state of the
open round. Each state includes the source's description of the bucket (see ``SourceState``).

With `--access source`, the bucket's earlier access settings are *set aside* in the mirror's record.
Once for each access epoch, a gateway adds the Denies of those settings and of both states to the
stored policy. A new Deny of the source therefore applies before the objects of its round become
visible, and a deleted Deny applies until its round has ended. If the statements cannot form one
valid policy, the bucket gets a policy that denies everything, which the owner can replace.

A Deny that both sites have had follows the source: when the source edits or deletes the Deny, this
site drops it too. A Deny that was set aside is dropped at the end of that round, and a Deny in the
stored policy at the promotion.

At a promotion, all grants come from one side. If the two states disagree, the narrower state
provides the grants, and differing lifecycle rules are paused. Mirrored objects always keep their
retention and legal hold, which are shown and enforced once the bucket has object lock.
"""

from collections.abc import Mapping
from copy import replace
from typing import Final

from sos.catalog.rules.buckets.lifecycle import is_paused
from sos.catalog.rules.mirror.settings import names_identities
from sos.catalog.schema.buckets.bucket_aspects import (
    ACCESS_SETTINGS,
    DORMANT_SETTINGS,
    MIRRORED_SETTINGS,
    SETTINGS,
)
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.buckets.website import with_own_pin
from sos.catalog.schema.mirroring.mirror_tables import MIRRORS
from sos.catalog.schema.mirroring.mirrors import MirrorAccess, MirrorRecord, SourceState
from sos.catalog.schema.model import BucketRecord, BucketSetting, Versioning
from sos.catalog.schema.tables import LIFECYCLE_PAUSES
from sos.catalog.store.reading.row_reader import RowReader
from sos.s3.protection.carrying import carry
from sos.s3.protection.comparison import compare
from sos.s3.protection.description import describe, in_cluster
from sos.s3.protection.merging import with_denies
from sos.s3.protection.shared_denies import shared_denies, without_denies
from sos.service.ingest.messages import decode
from sos.service.mirror.messages import Description, FailoverFacts, Overlap, SessionRights
from sos.shared.differences import Consequence, ProtectionDifference

_ACCESS_ASPECTS: Final = frozenset(SETTINGS[setting].name for setting in ACCESS_SETTINGS)
# These settings of the source take effect only at a promotion.
_DEFERRED_SETTINGS: Final = frozenset(MIRRORED_SETTINGS) - ACCESS_SETTINGS


def describe_original(rows: RowReader, bucket: BucketRecord) -> BucketProtection:
    """Describe the source bucket of a fork or an import.

    If the bucket is a mirror, this includes the Denies and settings in the mirror's record.
    """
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
        difference
        for difference in found
        if difference.consequence is consequence and difference.aspect in _ACCESS_ASPECTS
    ]


def description_of(state: SourceState) -> Description | None:
    """Return the description in a state. A state that release 0.6.0 stored has none."""
    stored = state.description
    return None if stored is None else decode(Description, stored)


def failover_facts(state: SourceState) -> FailoverFacts:
    """Return the failover facts in a state. They are empty if it was stored without them."""
    description = description_of(state)
    stored = BucketProtection.unpack(description.protection).failover if description else b""
    return decode(FailoverFacts, stored) if stored else FailoverFacts()


def session_rights_of(state: SourceState) -> SessionRights | None:
    """Return the session rights in a state, or None if they were not sent or not stored."""
    description = description_of(state)
    stored = BucketProtection.unpack(description.protection).sessions if description else b""
    return decode(SessionRights, stored) if stored else None


def source_drops_leading_slash(mirror: MirrorRecord) -> bool:
    """Whether either state of the source drops leading slashes.

    Like a Deny, the setting applies from the start of the round that adds it until the end of the
    round that removes it.
    """
    sources = (protection_of(state, mirror.bucket) for state in mirror.states)
    return any(BucketSetting.LEADING_SLASH in source.documents for source in sources)


def protection_of(state: SourceState, bucket: str) -> BucketProtection:
    """Return the source's protection in ``state``, in the source's ids."""
    described = BucketProtection.of_settings(bucket, state.versioning, state.documents)
    if (description := description_of(state)) is None:
        return described
    rest = BucketProtection.unpack(description.protection)
    settings = tuple(sorted(rest.settings + described.settings))
    return replace(rest, settings=settings, failover=b"", sessions=b"")


def keeps_own_grants(bucket: BucketRecord, mirror: MirrorRecord) -> bool:
    """Whether a promotion keeps the access settings that were put on the mirror.

    It keeps them if the source has no policy, or if the source's policy names users or roles, whose
    grants may need a confirmation.
    """
    policy = mirror.settings.get(BucketSetting.POLICY)
    has_own = any(bucket.has(setting) for setting in ACCESS_SETTINGS)
    was_set_on_mirror = has_own and bucket.access_epoch > mirror.mirror_id
    return was_set_on_mirror and (not policy or names_identities(policy))


class MirrorProtection:
    """Combines the protection of a mirror's bucket with that of its source.

    - ``sources``: the source's protection in each state, oldest first, in the source's ids.
    - ``own``: what the bucket stores. This and the rest are in this cluster's ids.
    - ``set_aside``: the access settings that `--access source` has moved into the mirror's record.
    - ``lasting``: ``own`` without the shared Denies that the source has since edited or deleted.
    - ``former``: ``set_aside`` without those Denies.
    """

    def __init__(self, rows: RowReader, bucket: BucketRecord, mirror: MirrorRecord) -> None:
        self.rows = rows
        self.bucket = bucket
        self.mirror = mirror
        self.sources = [protection_of(state, bucket.name) for state in mirror.states]
        # Leave out the cluster's default encryption and lifecycle pause, which the bucket does not
        # store.
        self.own = replace(
            describe(rows, bucket),
            has_cluster_encryption=False,
            is_lifecycle_paused=rows.get(LIFECYCLE_PAUSES, bucket.name) is not None,
        )
        self.set_aside = self.completed(self.own.with_documents(dict(mirror.former_access)))
        # Until the first round ends, the bucket still serves its own objects, so it keeps every
        # Deny.
        has_policy = BucketSetting.POLICY in self.own.documents | self.set_aside.documents
        overlap = failover_facts(mirror.base).overlap if mirror.base and has_policy else Overlap()
        self.former = self._without_ended_denies(self.set_aside, overlap.former_denies)
        self.lasting = self._without_ended_denies(self.own, overlap.own_denies)

    def _without_ended_denies(
        self, protection: BucketProtection, shared: tuple[bytes, ...]
    ) -> BucketProtection:
        """Remove those of the ``shared`` Denies that the source has edited or deleted."""
        present = (shared_denies(protection, source) for source in self.sources if shared)
        return without_denies(protection, set(shared).difference(*present))

    def completed(self, protection: BucketProtection) -> BucketProtection:
        """Return a result of another method with the fields that depend on this cluster."""
        if is_paused(self.rows, self.bucket.name):
            protection = replace(protection, is_lifecycle_paused=True)
        return in_cluster(self.rows, protection, self.bucket.owner)

    def current(self) -> BucketProtection:
        """Return the protection that is in effect while the bucket is a mirror."""
        if self.mirror.access is not MirrorAccess.SOURCE:
            return self.own
        return with_denies(self.own, *self._carried(allows_namesakes=False), self.former)

    def as_original(self) -> BucketProtection:
        """Return the current protection, plus the source's settings that await a promotion."""
        current = self._with_lifecycle_pause(self.current())
        received = self.sources[0].documents.items() if self.mirror.base else ()
        deferred = {setting: data for setting, data in received if setting in _DEFERRED_SETTINGS}
        return current.with_documents(deferred | current.documents)

    def removed(self) -> BucketProtection:
        """Return the protection after the mirror is removed without a promotion.

        The current access stays in effect, and lifecycle rules that the source does not run are
        paused.
        """
        if self.mirror.base is None:  # No round has ended, so the bucket has only its own objects.
            return self.own.with_documents(dict(self.mirror.former_access) | self.own.documents)
        return self._with_lifecycle_pause(self.current())

    def promoted(self, *, allows_namesakes: bool = False) -> BucketProtection:
        """Return the protection after a promotion.

        The bucket takes the source's settings, and the safer choice wherever the two states
        disagree.
        """
        own = self.lasting
        carried = self._carried(allows_namesakes=allows_namesakes)
        documents = {
            key: data
            for key, data in own.documents.items()
            if not self._is_dropped_at_promotion(key)
        }
        for source in self.sources:
            documents |= {k: data for k, data in source.documents.items() if k in MIRRORED_SETTINGS}
        site, own_site = (
            settings.get(BucketSetting.WEBSITE) for settings in (documents, own.documents)
        )
        # Keep this site's pinned snapshot, unless it dates from before the adoption. Such a
        # snapshot holds outdated content.
        if site and own_site:
            since = self.mirror.mirror_id
            documents[BucketSetting.WEBSITE] = with_own_pin(site, own_site, since=since)
        confirms_source_policy = allows_namesakes and self.mirror.has_source_policy
        keeps_own = keeps_own_grants(self.bucket, self.mirror) and not confirms_source_policy
        # All grants come from one side, because a mixture could allow what neither side does.
        grants = own.documents if keeps_own else _narrowest(carried)
        access = {setting: grants.get(setting) for setting in ACCESS_SETTINGS}
        chosen = self.completed(
            self._own_with({**documents, **access}, self.sources[-1].versioning)
        )
        source_quota = self.sources[-1].quota
        if self.mirror.adopted_snapshot:
            quota = source_quota or own.quota  # The quota from before the adoption may be outdated.
        else:
            quota = own.quota or source_quota  # An operator has set this quota for the mirror.
        is_minio_mode = all(source.is_minio_mode for source in self.sources)
        chosen = replace(
            chosen, quota=quota, has_cluster_encryption=False, is_minio_mode=is_minio_mode
        )
        return self._with_lifecycle_pause(with_denies(chosen, *carried, own, self.former))

    def _carried(self, *, allows_namesakes: bool) -> list[BucketProtection]:
        """Return each distinct state of the source, translated into this cluster's ids."""
        name = self.bucket.name
        owner = self.bucket.owner
        return [
            carry(self.rows, source, bucket=name, owner=owner, allows_namesakes=allows_namesakes)
            for source in dict.fromkeys(self.sources)
        ]

    def _is_dropped_at_promotion(self, setting: BucketSetting) -> bool:
        """Whether a promotion removes this setting of an adopted bucket if the source lacks it."""
        if setting is BucketSetting.ENCRYPTION and self.sources[-1].unknown:
            return False  # The state does not say whether the source encrypts by default.
        return bool(self.mirror.adopted_snapshot) and setting in DORMANT_SETTINGS

    def _own_with(
        self, documents: Mapping[BucketSetting, bytes | None], versioning: Versioning
    ) -> BucketProtection:
        """Return ``own`` with these settings and the closest valid versioning state.

        Object lock requires versioning, and a bucket that has had versioning cannot return to
        NEVER.
        """
        if documents.get(BucketSetting.OBJECT_LOCK):
            versioning = Versioning.ENABLED
        elif versioning is Versioning.NEVER:
            versioning = self.own.versioning
        return replace(self.own.with_documents(documents), versioning=versioning)

    def _with_lifecycle_pause(self, protection: BucketProtection) -> BucketProtection:
        """Pause the lifecycle rules, unless the source is known to run the same rules.

        Otherwise the rules could delete objects that the source has kept.
        """
        rules = protection.documents.get(BucketSetting.LIFECYCLE)
        needs_pause = rules is not None and any(
            source.is_lifecycle_paused
            or "lifecycle_pause" in source.unknown
            or source.documents.get(BucketSetting.LIFECYCLE) != rules
            for source in self.sources
        )
        return replace(protection, is_lifecycle_paused=self.own.is_lifecycle_paused or needs_pause)


def _narrowest(states: list[BucketProtection]) -> dict[BucketSetting, bytes]:
    """Return the settings of the newest state that grants no more than any other state.

    If each state grants something that another does not, return no settings.
    """
    for state in reversed(states):
        others = [other for other in states if other is not state]
        pairs = ((other, with_denies(state, other)) for other in others)
        if not any(access_differences(*pair, Consequence.MORE_OPEN) for pair in pairs):
            return state.documents
    return {}

"""Decides which settings a mirror's bucket has, while it is a mirror and afterwards. Pure."""

import hashlib
from collections.abc import Mapping
from copy import replace
from typing import Final

from sos.base.packing import pack
from sos.catalog.rules.view import CatalogView, PutSetting, Write
from sos.catalog.schema.buckets.bucket_aspects import ACCESS_SETTINGS
from sos.catalog.schema.commands import Position
from sos.catalog.schema.feed.changes import RECORDING_BITS
from sos.catalog.schema.mirroring.mirrors import Handover, MirrorAccess, MirrorRecord
from sos.catalog.schema.model import BOUND_POLICY_START, BucketRecord, BucketSetting

# Only an adopted bucket can have these settings, and the source may have removed them since.
_DORMANT_AT_LEVEL_14: Final = (BucketSetting.LIFECYCLE, BucketSetting.ENCRYPTION)


def with_settings(
    bucket: BucketRecord, changes: Mapping[BucketSetting, bytes | None], position: Position
) -> tuple[BucketRecord, list[Write]]:
    """Return the bucket's new row, and the writes of the documents. None removes a setting."""
    writes: list[Write] = []
    configured = bucket.configured
    for setting in BucketSetting:
        bit = 1 << setting.value
        if setting in changes and not bit & RECORDING_BITS:  # Those have rules of their own.
            configured = configured & ~bit if changes[setting] is None else configured | bit
            writes.append(PutSetting(bucket.bucket_id, setting, changes[setting]))
    return replace(bucket, configured=configured, access_epoch=position.number), writes


def switch_access(
    view: CatalogView, bucket: BucketRecord, mirror: MirrorRecord, position: Position
) -> tuple[BucketRecord, MirrorRecord, list[Write]]:
    """Set the bucket's access settings aside, or put them back, as the new ``access`` requires."""
    stored = {
        setting: view.setting(bucket.bucket_id, setting)
        for setting in BucketSetting
        if setting in ACCESS_SETTINGS
    }
    own = {setting: document for setting, document in stored.items() if document is not None}
    is_guarded = mirror.access is MirrorAccess.SOURCE
    changes = dict.fromkeys(own) if is_guarded else dict(mirror.former_access) | own
    writes: list[Write] = []
    if changes or mirror.has_source_policy:
        bucket, writes = with_settings(bucket, changes, position)
    return bucket, replace(mirror, former_access=tuple(own.items()) if is_guarded else ()), writes


def with_current_epoch(
    bucket: BucketRecord, old: MirrorRecord, new: MirrorRecord, position: Position
) -> BucketRecord:
    """Raise the access epoch if the source's Denies may have changed from ``old`` to ``new``."""
    if new.access is not MirrorAccess.SOURCE or not (
        old.has_source_policy or new.has_source_policy
    ):
        return bucket
    if {state.settings for state in old.states} == {state.settings for state in new.states}:
        return bucket
    return replace(bucket, access_epoch=position.number)


def basis_of(bucket: BucketRecord, mirror: MirrorRecord) -> bytes:
    """Return a digest of the settings that a handover was planned from. Objects do not count."""
    states = {
        (state.versioning.value, *((setting.value, data) for setting, data in state.settings))
        for state in mirror.states
    }
    own = (mirror.mirror_id, bucket.access_epoch, mirror.base is None)
    return hashlib.sha256(pack((own, sorted(states)))).digest()


def names_identities(policy: bytes) -> bool:
    return policy.startswith(BOUND_POLICY_START + b'{"')


def released_handover(bucket: BucketRecord, mirror: MirrorRecord) -> Handover:
    """Return what a promotion of feature level 14 stores.

    Its access settings all come from one side, because it cannot map a policy's identities.
    """
    assert mirror.base is not None
    documents = mirror.settings
    taken = {*documents, *_DORMANT_AT_LEVEL_14, *ACCESS_SETTINGS}
    policy = documents.get(BucketSetting.POLICY)
    if names_identities(policy) if policy else bucket.access_epoch > mirror.mirror_id:
        taken -= ACCESS_SETTINGS
    settings = tuple(
        (setting, documents.get(setting)) for setting in BucketSetting if setting in taken
    )
    return Handover(
        basis=basis_of(bucket, mirror), settings=settings, versioning=mirror.base.versioning
    )

"""Validates the source's answer that opens a round, and converts it to a stored state.

The source sends the bucket's settings inside a ``Description``. A stored state has them in two
places: the settings of feature level 14 are in ``SourceState.settings``, where apply can read them,
and the later ones stay in the description. ``protection_of`` joins the two again.
"""

from copy import replace
from typing import Final

from sos.base.features import LEVEL_MIRRORS
from sos.catalog.schema.buckets.bucket_aspects import MIRRORED_SETTINGS, SETTINGS
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.mirroring.mirrors import MirrorRecord, SourceState
from sos.catalog.schema.model import BucketSetting
from sos.mirror.client import MirrorError, OlderSource, quoted
from sos.s3.errors import S3Error
from sos.s3.imports import check_time, stored_form
from sos.s3.protection.identity_rights import has_all_actions
from sos.s3.protection.mirrors import description_of
from sos.service.ingest.messages import Setting, decode, encode
from sos.service.mirror.messages import Description, FailoverFacts, Round, SessionRights

_SETTINGS_BYTES_MAX: Final = 1_500_000  # The settings must fit into one command.


def state_of(offer: Round, mirror: MirrorRecord, now_ms: int) -> SourceState:
    """Validate ``offer``, and return the state that the mirror stores. Raises: MirrorError."""
    if not offer.revision:
        raise OlderSource
    if len(encode(replace(offer, changes=None))) > _SETTINGS_BYTES_MAX:
        raise MirrorError("the settings of the source's bucket are too large")
    state = SourceState(
        lineage=offer.lineage.encode(),
        position=offer.snapshot,
        time_ms=offer.time_ms,
        seen_ms=now_ms,
        revision=mirror.revision,
    )
    try:
        check_time(offer.time_ms)
        if offer.description is None:  # The source omits a description that has not changed.
            return _with_previous_settings(state, mirror)
        return _with_described_settings(state, offer.description, mirror.bucket)
    except (ValueError, S3Error) as error:
        raise MirrorError(f"the source sent an invalid round: {quoted(str(error))}") from error


def lacks_labels(state: SourceState) -> bool:
    """Whether a stored round has SSE-S3 in place of aws:kms, which needs feature level 21."""
    description = description_of(state)
    return description is not None and "kms_labels" in description.omitted


def _with_previous_settings(state: SourceState, mirror: MirrorRecord) -> SourceState:
    if not mirror.states:
        raise ValueError("the first round has no description")
    previous = mirror.states[-1]
    return replace(state, versioning=previous.versioning, settings=previous.settings)


def _with_described_settings(
    state: SourceState, description: Description, bucket: str
) -> SourceState:
    protection = BucketProtection.unpack(description.protection)
    _check_rights(protection)
    in_state: dict[BucketSetting, bytes] = {}
    in_description = dict(protection.settings)  # By number, because some may be unknown here.
    for setting, sent in protection.documents.items():
        if setting not in MIRRORED_SETTINGS:
            continue
        validated = stored_form(Setting(setting=setting, document=sent, is_stored=True), bucket)
        if SETTINGS[setting].level <= LEVEL_MIRRORS:
            in_state[setting] = validated
            in_description.pop(setting.value, None)
        else:
            in_description[setting.value] = validated
    rest = replace(protection, bucket=bucket, settings=tuple(sorted(in_description.items())))
    state = replace(state, versioning=protection.versioning, settings=tuple(in_state.items()))
    return state.with_description(encode(replace(description, protection=rest.pack())))


def _check_rights(protection: BucketProtection) -> None:
    """Decode the source's rights now, because invalid stored bytes would block a promotion."""
    if not protection.failover:
        raise OlderSource
    rights = decode(FailoverFacts, protection.failover).rights
    if rights is not None and not has_all_actions(rights):
        raise OlderSource
    if protection.sessions:
        decode(SessionRights, protection.sessions)

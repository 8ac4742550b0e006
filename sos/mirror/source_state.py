"""Validates the source's answer that opens a round, and converts it to a stored state."""

from typing import Final

from msgspec.structs import replace

from sos.base.features import LEVEL_MIRRORS
from sos.catalog.schema.buckets.bucket_aspects import MIRRORED_SETTINGS, SETTINGS
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.mirroring.mirrors import MirrorRecord, SourceState
from sos.mirror.client import MirrorError, quoted
from sos.s3.errors import S3Error
from sos.s3.imports import check_time, stored_form
from sos.s3.protection.mirrors import description_of
from sos.service.ingest.messages import Setting, decode, encode
from sos.service.mirror.messages import KMS_LABELS, FailoverFacts, Round, SessionRights

_SETTINGS_BYTES_MAX: Final = 1_500_000  # The settings must fit into one command.


def state_of(offer: Round, mirror: MirrorRecord, now_ms: int) -> SourceState:
    """Validate ``offer``, and return the state that the mirror stores. Raises: MirrorError."""
    size_bytes = len(encode(replace(offer, changes=None)))
    if size_bytes > _SETTINGS_BYTES_MAX:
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
        return _with_settings(state, offer, mirror)
    except (ValueError, S3Error) as error:
        raise MirrorError(f"the source sent an invalid round: {quoted(str(error))}") from error


def lacks_labels(state: SourceState) -> bool:
    """Whether the round of ``state`` has SSE-S3 in place of aws:kms, for an older member here."""
    description = description_of(state)
    return description is not None and KMS_LABELS in description.omitted


def _with_settings(state: SourceState, offer: Round, mirror: MirrorRecord) -> SourceState:
    name = mirror.bucket
    if not offer.revision:  # The source runs 0.6.0.
        settings = {sent.setting: stored_form(sent, name) for sent in offer.settings}
        return replace(state, versioning=offer.versioning, settings=tuple(settings.items()))
    # The source omits a description that has not changed.
    if offer.description is None:
        if not mirror.states:
            raise ValueError("the first round has no description")
        previous = mirror.states[-1]
        return replace(state, versioning=previous.versioning, settings=previous.settings)
    protection = BucketProtection.unpack(offer.description.protection)
    # Decode these fields only to validate them. Invalid bytes that were stored would block a later
    # promotion.
    if protection.failover:
        decode(FailoverFacts, protection.failover)  # Invalid facts must not hold up a promotion.
    if protection.sessions:
        decode(SessionRights, protection.sessions)
    settings = {
        setting: stored_form(Setting(setting=setting, document=document, is_stored=True), name)
        for setting, document in protection.documents.items()
        if setting in MIRRORED_SETTINGS
    }
    numbers = {setting.value for setting in settings}
    others = [(number, data) for number, data in protection.settings if number not in numbers]
    # A member of 0.6.0 cannot decode a state that has a newer setting. It never reads the
    # description, so the newer settings are stored there.
    newer = [setting for setting in settings if SETTINGS[setting].level > LEVEL_MIRRORS]
    others += [(setting.value, settings.pop(setting)) for setting in newer]
    rest = replace(protection, bucket=name, settings=tuple(sorted(others)))
    state = replace(state, versioning=protection.versioning, settings=tuple(settings.items()))
    return state.with_description(encode(replace(offer.description, protection=rest.pack())))

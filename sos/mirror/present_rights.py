"""Fetches the current rights from a mirror's source, or else reports the age of the stored ones.

The fetched rights are never stored or applied, because an operator may have paused the mirror to
keep a damaged source away from it. They are compared, and they limit what a promotion publishes.
All ages use this cluster's clock.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from sos.base.crypto.key_wrapping import KeyWrapper, MasterKeyUnavailable
from sos.base.features import LEVEL
from sos.base.limits import MIB
from sos.base.text.durations import approximate_duration
from sos.base.timing.clock import Clock
from sos.catalog.schema.mirroring.mirrors import (
    MirrorRecord,
    MirrorSource,
    ReportMirror,
    SourceState,
)
from sos.mirror.client import MirrorError, SourceClient
from sos.mirror.findings import Finding
from sos.mirror.source_state import state_of
from sos.s3.protection.mirrors import description_of
from sos.service.ingest.messages import encode
from sos.service.mirror.messages import Round
from sos.shared.differences import (
    OUTDATED_RIGHTS,
    UNCOMPARED_RIGHTS,
    AspectDifference,
    Consequence,
)

_FETCH_S_MAX: Final = 5.0  # The deadline for all mirrors of one request together.
_REQUESTS_MAX: Final = 4  # Concurrent requests to one source.
# Limits all answers together, because the core keeps them until it has compared them.
_BYTES_MAX: Final = 32 * MIB
_LEASE_S: Final = 60


class FetchFailure(Struct, frozen=True):
    cause: str
    has_answered: bool = False  # Whether the source is up, and has refused the request.


Fetched = SourceState | FetchFailure


async def fetch_rights(
    mirrors: Sequence[tuple[MirrorRecord, str]], master_keys: KeyWrapper, clock: Clock
) -> dict[int, Fetched]:
    """Return the source's current state or a failure for each mirror id, within ``_FETCH_S_MAX``.

    ``mirrors`` pairs each record with its ``mirror_name``. Every record must have a state.
    """
    fetch = _Fetch(master_keys, clock)
    by_source: dict[MirrorSource, list[tuple[MirrorRecord, str]]] = {}
    # Time may run out, so start with paused mirrors, and then with the oldest rights.
    for mirror, name in sorted(mirrors, key=lambda pair: _fetch_order(pair[0])):
        by_source.setdefault(mirror.source, []).append((mirror, name))
    with suppress(TimeoutError):
        async with asyncio.timeout(_FETCH_S_MAX):
            await asyncio.gather(
                *(
                    fetch.from_source(*source_and_mirrors)
                    for source_and_mirrors in by_source.items()
                )
            )
    late = FetchFailure(f"the source did not answer within {_FETCH_S_MAX:.0f} s")
    return {mirror.mirror_id: fetch.results.get(mirror.mirror_id, late) for mirror, _ in mirrors}


def _fetch_order(mirror: MirrorRecord) -> tuple[bool, int]:
    return not (mirror.was_paused or _has_invalidated_base(mirror)), mirror.states[-1].seen_ms


class _Fetch:
    def __init__(self, master_keys: KeyWrapper, clock: Clock) -> None:
        self.results: dict[int, Fetched] = {}
        self._master_keys = master_keys
        self._clock = clock
        self._size_bytes = 0

    async def from_source(
        self, source: MirrorSource, mirrors: list[tuple[MirrorRecord, str]]
    ) -> None:
        try:
            client = SourceClient(source, self._master_keys, self._clock)
        except MasterKeyUnavailable as error:
            self.results |= {mirror.mirror_id: FetchFailure(str(error)) for mirror, _ in mirrors}
            return
        waiting = iter(mirrors)

        async def work() -> None:
            for mirror, name in waiting:
                try:
                    await self._fetch(client, mirror, name)
                except MirrorError as error:
                    has_answered = client.answered_s is not None
                    self.results[mirror.mirror_id] = FetchFailure(str(error), has_answered)

        async with client:
            await asyncio.gather(*(work() for _ in range(_REQUESTS_MAX)))

    async def _fetch(self, client: SourceClient, mirror: MirrorRecord, name: str) -> None:
        if self._size_bytes > _BYTES_MAX:
            raise MirrorError("too many mirrors were named at once")
        # A source before 0.9.0 ignores x-describe and takes a snapshot. A separate lease name keeps
        # that snapshot from replacing the snapshots that the mirror needs.
        lease = f"{name}-rights"
        arguments: dict[str, str | int] = {
            "mirror": lease,
            "lineage": mirror.states[-1].lineage.decode(),
            "lease-s": _LEASE_S,
            "x-revision": "none",
            "x-describe": 1,
            "x-level": LEVEL,  # The answer is only compared, so older members never decode it.
        }
        offer = await client.call(Round, "POST", mirror.bucket, arguments)
        if offer.revision and offer.description is None:
            raise MirrorError("the source did not describe the bucket")
        state = state_of(offer, mirror, self._clock.wall_ms())
        self._size_bytes += sum(len(document) for _, document in state.settings)
        self.results[mirror.mirror_id] = state
        if offer.snapshot:
            with suppress(MirrorError):  # If the release fails, the lease expires.
                await client.release(mirror.bucket, lease)


def invalidation_of(mirror: MirrorRecord) -> ReportMirror | None:
    """Return the command that marks a paused mirror's description as outdated.

    Return None if the mirror is not paused or has no description.

    Below level 21, the record has no ``resumed_revision``. ``revision`` cannot replace it, because
    every dry run and promotion also raises ``revision``. The mirror therefore clears the revision
    of the base's description before it resumes. Every release then asks the source for a new
    description.
    """
    base = mirror.base
    if not mirror.is_paused or base is None or (description := description_of(base)) is None:
        return None
    return ReportMirror(
        bucket=mirror.bucket,
        mirror_id=mirror.mirror_id,
        base=base.with_description(encode(replace(description, revision=""))),
        finding=mirror.finding,
        detail=mirror.detail,
        is_stopped=mirror.is_stopped,
    )


def _has_invalidated_base(mirror: MirrorRecord) -> bool:
    description = description_of(mirror.base) if mirror.base else None
    return description is not None and not description.revision


def rights_age_s(mirror: MirrorRecord, now_ms: int) -> int | None:
    """Return the age of the stored rights. None if there are none, or if the clock went back."""
    if not mirror.states or not 0 < mirror.states[-1].seen_ms <= now_ms + 1000:
        return None
    return max(0, now_ms - mirror.states[-1].seen_ms) // 1000


def age_difference(
    mirror: MirrorRecord, failure: FetchFailure | None, now_ms: int
) -> AspectDifference | None:
    """Return a note on the age of the stored rights, or None if no note is needed.

    ``failure`` says why the current rights could not be fetched. It is None if the source was not
    asked.
    """
    gap = _reason_for_gap(mirror, failure, now_ms)
    if failure is None and not gap:
        return None  # The mirror's lag already shows their age.
    age_s = rights_age_s(mirror, now_ms)
    age = "of unknown age" if age_s is None else f"{approximate_duration(age_s)} old"
    text = f"The last known rights of the source are {age}, or up to a minute older."
    if failure:
        text += f" Its present rights could not be fetched: {failure.cause}."
    text += f" {gap}" if gap else ""
    text += " Later revocations are unknown, so what they removed may still work here."
    return OUTDATED_RIGHTS if failure and gap else UNCOMPARED_RIGHTS, Consequence.OTHER, text


def _reason_for_gap(mirror: MirrorRecord, failure: FetchFailure | None, now_ms: int) -> str:
    """Return why the source may have changed its rights without this site's knowledge, or ""."""
    if mirror.was_paused:
        return "The mirror was paused since then."
    if _has_invalidated_base(mirror):
        return "The mirror was paused, and has completed no round since."
    is_old = mirror.predates(now_ms)
    if mirror.has_outdated_rights or (failure and failure.has_answered and is_old):
        return "The source still answered over five minutes later."
    is_waiting = mirror.round is None and mirror.finding in ("", Finding.SOURCE_UNAVAILABLE)
    # Below level 21, contacts are not recorded.
    if not mirror.contact_ms and is_old and not is_waiting:
        return "The source may have answered for over five minutes afterwards."
    return ""

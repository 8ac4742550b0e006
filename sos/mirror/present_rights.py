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

from sos.base.crypto.key_wrapping import KeyWrapper, MasterKeyUnavailable
from sos.base.limits import MIB
from sos.base.text.durations import approximate_duration
from sos.base.timing.clock import Clock
from sos.catalog.schema.mirroring.mirrors import MirrorRecord, MirrorSource, SourceState
from sos.mirror.client import MirrorError, SourceClient
from sos.mirror.findings import Finding
from sos.mirror.source_state import state_of
from sos.s3.protection.mirrors import description_of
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


class FetchFailure(Struct, frozen=True):
    cause: str
    has_answered: bool = False  # Whether the source is up, and has refused the request.


Fetched = SourceState | FetchFailure


async def fetch_rights(
    mirrors: Sequence[MirrorRecord], master_keys: KeyWrapper, clock: Clock
) -> dict[int, Fetched]:
    """Return the source's current state or a failure for each mirror id, within ``_FETCH_S_MAX``.

    Every record must have a state.
    """
    fetch = _Fetch(master_keys, clock)
    by_source: dict[MirrorSource, list[MirrorRecord]] = {}
    # Time may run out, so start with paused mirrors, and then with the oldest rights.
    for mirror in sorted(mirrors, key=_fetch_order):
        by_source.setdefault(mirror.source, []).append(mirror)
    with suppress(TimeoutError):
        async with asyncio.timeout(_FETCH_S_MAX):
            await asyncio.gather(
                *(
                    fetch.from_source(*source_and_mirrors)
                    for source_and_mirrors in by_source.items()
                )
            )
    late = FetchFailure(f"the source did not answer within {_FETCH_S_MAX:.0f} s")
    return {mirror.mirror_id: fetch.results.get(mirror.mirror_id, late) for mirror in mirrors}


def _fetch_order(mirror: MirrorRecord) -> tuple[bool, int]:
    return not (mirror.was_paused or _has_invalidated_base(mirror)), mirror.states[-1].seen_ms


class _Fetch:
    def __init__(self, master_keys: KeyWrapper, clock: Clock) -> None:
        self.results: dict[int, Fetched] = {}
        self._master_keys = master_keys
        self._clock = clock
        self._size_bytes = 0

    async def from_source(self, source: MirrorSource, mirrors: list[MirrorRecord]) -> None:
        try:
            client = SourceClient(source, self._master_keys, self._clock)
        except MasterKeyUnavailable as error:
            self.results |= {mirror.mirror_id: FetchFailure(str(error)) for mirror in mirrors}
            return
        waiting = iter(mirrors)

        async def work() -> None:
            for mirror in waiting:
                try:
                    await self._fetch(client, mirror)
                except MirrorError as error:
                    has_answered = client.answered_s is not None
                    self.results[mirror.mirror_id] = FetchFailure(str(error), has_answered)

        async with client:
            await asyncio.gather(*(work() for _ in range(_REQUESTS_MAX)))

    async def _fetch(self, client: SourceClient, mirror: MirrorRecord) -> None:
        if self._size_bytes > _BYTES_MAX:
            raise MirrorError("too many mirrors were named at once")
        offer = await client.describe(mirror.bucket, mirror.states[-1].lineage.decode())
        state = state_of(offer, mirror, self._clock.wall_ms())
        self._size_bytes += sum(len(document) for _, document in state.settings)
        self.results[mirror.mirror_id] = state


def _has_invalidated_base(mirror: MirrorRecord) -> bool:
    """Whether the base has the mark of a pause that ended below feature level 21."""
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
    # A state that was stored below level 21 has no recorded contact.
    if not mirror.contact_ms and is_old and not is_waiting:
        return "The source may have answered for over five minutes afterwards."
    return ""

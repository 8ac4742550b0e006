"""Runs one ``Puller`` for each active mirror. Runs in the leader's gateway 0."""

import asyncio
from contextlib import suppress
from typing import Final

from sos.base.errors import OutcomeUnknown, Unavailable
from sos.catalog.rules.mirror.reads import mirrors
from sos.catalog.schema.mirroring.mirrors import MirrorRecord, MirrorSource, RecordMirrorContact
from sos.mirror.link import Link, Target
from sos.mirror.puller import Puller
from sos.shared.mirrors import ALL_BUCKETS

_SCAN_PERIOD_S: Final = 0.2
_SCAN_PERIOD_S_PER_MIRROR: Final = 0.002
# How long an answer of the source counts as a contact. It must exceed the scan period.
_CONTACT_S: Final = 5.0


async def pull_mirrors(target: Target) -> None:
    """Pull until the cluster has no mirror. Raises: Unavailable."""
    running: dict[int, tuple[MirrorRecord, asyncio.Task[None]]] = {}
    links: dict[MirrorSource, Link] = {}

    async def stop(mirror_ids: list[int]) -> None:
        tasks = [running.pop(mirror_id)[1] for mirror_id in mirror_ids]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    try:
        while listed := target.catalog.peek(mirrors):
            active = {
                mirror.mirror_id: mirror
                for mirror in listed
                if not (mirror.is_paused or mirror.is_stopped)
            }
            await stop(
                [
                    mirror_id
                    for mirror_id, (mirror, task) in running.items()
                    if task.done() or _is_outdated(mirror, active.get(mirror_id))
                ]
            )
            for unused in links.keys() - {mirror.source for mirror in active.values()}:
                await links.pop(unused).close()
            for mirror_id in active.keys() - running.keys():
                mirror = active[mirror_id]
                link = links.setdefault(mirror.source, Link(target, mirror.source))
                running[mirror_id] = mirror, asyncio.create_task(Puller(link, mirror).run())
            answering = {
                source for source in links if links[source].has_answered_within(_CONTACT_S)
            }
            await _record_contacts(
                target, [mirror for mirror in active.values() if mirror.source in answering]
            )
            await asyncio.sleep(_SCAN_PERIOD_S + len(listed) * _SCAN_PERIOD_S_PER_MIRROR)
    finally:
        await stop(list(running))
        for link in links.values():
            await link.close()


async def _record_contacts(target: Target, answered: list[MirrorRecord]) -> None:
    """Record a contact for each mirror whose source answers although its stored rights are old.

    A later failover can then warn that the source had time to change those rights. One contact is
    enough for that, so it is not recorded again until a new state arrives.
    """
    now_ms = target.clock.wall_ms()
    commands = [
        RecordMirrorContact(bucket=mirror.bucket, mirror_id=mirror.mirror_id, contact_ms=now_ms)
        for mirror in answered
        if mirror.bucket != ALL_BUCKETS
        and mirror.predates(now_ms)
        and not mirror.has_outdated_rights
    ]
    with suppress(Unavailable, OutcomeUnknown):  # The next scan tries again.
        for command in commands:
            await target.catalog.propose(command)


def _is_outdated(started: MirrorRecord, current: MirrorRecord | None) -> bool:
    """Whether the puller that was started for ``started`` must be cancelled.

    A new revision of the record interrupts a puller that waits for changes, but not an open round.
    """
    if current is None or current.source != started.source:
        return True
    return current.revision != started.revision and current.round is None

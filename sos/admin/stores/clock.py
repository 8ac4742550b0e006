"""Lets the operator declare that the clock is right."""

from __future__ import annotations

import asyncio
from typing import Final

from sos.admin.stores.catalog import OperatorCatalog
from sos.base.errors import Unavailable
from sos.catalog.schema.results import Done
from sos.cluster.local_member import LocalMember

_ATTEMPTS_MAX: Final = 20
_RETRY_S: Final = 0.25


async def accept_clock(member: LocalMember) -> int:
    """Accept every waiting jump, and return the sum in ms. Raises: Unavailable, OutcomeUnknown."""
    catalog = OperatorCatalog(member)
    trusted_clock = member.consensus.trusted_clock
    moved_ms = 0
    for _ in range(_ATTEMPTS_MAX):
        (await catalog.view()).close()  # The barrier brings the newest record.
        time = trusted_clock.update()
        if time is None:
            await asyncio.sleep(_RETRY_S)
        elif time.record is None or (command := trusted_clock.record_of_acceptance()) is None:
            return moved_ms
        elif await member.propose(command) == Done():
            moved_ms += time.record.offset_ms
    raise Unavailable("the clocks of a majority are not known: `sos doctor` says why")

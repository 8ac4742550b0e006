"""The finding of `sos doctor` on converted keys that LDAP or etcd had overruled in MinIO."""

import asyncio
import math
import os
from typing import Final

from sos.admin.stores.keys import PAGE_ROWS
from sos.base.reporting.log_text import printable
from sos.base.timing.clock import SystemClock
from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.commands import Position
from sos.catalog.schema.model import AccessKeyRecord
from sos.catalog.schema.tables import CONVERSIONS
from sos.catalog.store.reading.views import View
from sos.cluster.local_member import LocalMember
from sos.config.drive_paths import CONVERSION_LOSSES
from sos.config.model import OverlookedAuthority
from sos.status.doctor.findings import Finding, strict_note
from sos.status.doctor.runbooks import Runbook

_SHOWN_MAX: Final = 100


async def converted_key_findings(
    member: LocalMember, authority: OverlookedAuthority
) -> list[Finding]:
    """Name the usable keys that still have the secret from the conversion.

    No record lists those keys, so this function looks for keys that are older than the end of the
    conversion. That end has two upper bounds:

    - The modification time of the conversion's list of losses. It is later on a drive that got a
      copy of the list, and a restored backup lacks it.
    - The log entry that recorded the last converted bucket. Release 0.7.0 wrote it only during a
      cleanup.

    Without either bound, any key may stem from a conversion or an import.
    """
    try:
        end_ms = await asyncio.to_thread(os.path.getmtime, member.data / CONVERSION_LOSSES) * 1000
    except OSError:
        end_ms = math.inf
    with member.store.view() as view:
        end_number = _last_recorded(view)
    is_converted = min(end_ms, end_number) < math.inf
    names: list[str] = []
    after = ""
    while True:
        with member.store.view() as view:
            page = view.access_keys(after=after, limit=PAGE_ROWS)
            names += (
                key.access_key
                for key in page
                if 0 < key.incarnation < end_number and key.created_ms <= end_ms
                if (key.user or not authority.spares_root) and _can_sign(view, key)
            )
        if len(page) < PAGE_ROWS:
            return [_describe(names, authority, is_converted=is_converted)] if names else []
        after = page[-1].access_key
        await asyncio.sleep(0)


def _last_recorded(view: View) -> float:
    """Return the log position after the last conversion record, in the unit of ``incarnation``."""
    rows = view.scan_rows(CONVERSIONS.prefix, CONVERSIONS.prefix)
    index = max((CONVERSIONS.decode(*row).index for row in rows), default=0)
    return Position(index=index + 1, ordinal=0).number if index else math.inf


def _can_sign(view: View, key: AccessKeyRecord) -> bool:
    owner = IdentityReader(view).identity(key.user) if key.user else None
    is_expired = key.is_expired(SystemClock().wall_ms())
    return key.is_usable and not is_expired and (owner is None or owner.enabled)


def _describe(names: list[str], authority: OverlookedAuthority, *, is_converted: bool) -> Finding:
    listed = ", ".join(map(repr, names[:_SHOWN_MAX]))
    if names[_SHOWN_MAX:]:
        listed += f" and {len(names) - _SHOWN_MAX:,} more"
    origin = (
        "the conversion has copied them, and they work"
        if is_converted
        else "these keys work, and may stem from MinIO through a restore or an import"
    )
    what = (
        f"{authority.variable} is set, so MinIO may have refused the keys in its files, but "
        f"{origin}: {listed}"
    )
    do = (
        "run `sos user disable NAME` or `sos key delete KEY` for each one that must not work. If "
        f"the rest may work, restart without {authority.variable}, which SOS does not use"
    )
    return strict_note(Runbook.CONVERTED_KEYS, printable(what), do)

"""Calculates what may grow during ``soak.py``, from the product's constants and sampled counts.

A series with a *bound* must stay within it in every sample. A series with an *allowance* has a part
that grows by design, and must otherwise level off. See docs/reference/resources.md.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from sos.base.limits import DEDUPE_ENTRIES, GIB, KIB, MIB
from sos.catalog.store.checkpoints import UNSYNCED_BYTES_MAX
from sos.catalog.store.writing.apply import DIGESTS_KEPT
from sos.config.disk_sizes import sizes_for
from sos.config.model import TestConfig
from sos.raft.api import RaftSettings

Sample = Mapping[str, float]

DRIVES: Final = {"store": 4, "mirror": 1}
BACKUPS_KEPT: Final = 2
SCAN_PERIOD_S: Final = 3600  # Of the lifecycle rules.
INDEX_BYTES: Final = 16  # The journal's index has an offset, a length and a term for each entry.
SESSION_BYTES: Final = 8 * KIB  # A gateway caches the caller, its credential and its signing key.
_SCAN_S_MAX: Final = 300
_SIZES: Final = sizes_for(8 * GIB, TestConfig())  # Larger disks have the same sizes.
_PAGE_BYTES: Final = 4 * KIB
_NODE_BYTES: Final = 11  # LMDB adds a header, a pointer and padding to each row.
_RECORD_BYTES: Final = KIB  # No command or object of the load is larger, apart from its body.
_RETAINED_TABLES: Final = ("requests", "requests_of_entry", "forgotten", "tombstones")
_IN_FLIGHT_ROWS: Final = 100  # The tables change while they are counted.


def bounds(site: str, samples: Sequence[Sample]) -> dict[str, float]:
    """Return the bound of each bounded series at the time of the last sample."""
    sample = samples[-1]
    # An encoded blob has three fragments, and repair may move each to its preferred drive.
    blob_ids = sample["load replicated count"] + (1 + 2 * 3) * sample["load encoded count"]
    rows = {
        "requests_of_entry": min(sample[f"{site} entries count"], DEDUPE_ENTRIES),
        "requests": sample[f"{site} commands count"],
        "forgotten": blob_ids,
        "tombstones": blob_ids,
        # A mirror stages each change in a second row.
        "expiring": _written_since_scan(samples) * (2 if site == "mirror" else 1),
    }
    expired_max = max(earlier[f"{site} expiring rows"] for earlier in samples)
    drive_bytes = {
        "journal": journal_bytes_max(_logged_bytes(site, sample)),
        "reserve": reserve_bytes_max(RaftSettings().held_bytes_max),
        # Two checkpoints can pin pages. An expiry frees a body's page, and its rows of history.
        "free_pages": 2 * UNSYNCED_BYTES_MAX + expired_max * 2 * _PAGE_BYTES,
    }
    live_mib = max(earlier[f"{site} live_pages disk_mib"] for earlier in samples) / DRIVES[site]
    return {
        f"{site} digests rows": DIGESTS_KEPT,
        # A backup and a compaction each make a temporary copy of one catalog.
        f"{site} other disk_mib": _site_mib(site, MIB) + 2 * live_mib,
        **{f"{site} {name} rows": count + _IN_FLIGHT_ROWS for name, count in rows.items()},
        **{f"{site} {name} disk_mib": _site_mib(site, size) for name, size in drive_bytes.items()},
    }


def allowance(series: str, gain: Callable[[str], float]) -> float:
    """Return the growth of a series that is by design. ``gain`` returns that of any series."""
    match series.split():
        case [site, "objects" | "inline_bodies", "rows"]:
            return gain(f"{site} expiring rows")
        case [site, "live_pages", "disk_mib"]:
            expiring_bytes = gain(f"{site} expiring rows") * _PAGE_BYTES
            return _site_mib(site, retained_page_bytes(site, gain) + expiring_bytes)
        case ["backups", "disk_mib"]:
            expiring_bytes = gain("store expiring rows") * (KIB + _RECORD_BYTES)
            return (BACKUPS_KEPT + 1) * (_retained_bytes("store", gain) + expiring_bytes) / MIB
        case [site, *_, "core", "descriptors"]:  # Each segment stays open.
            return gain(f"{site} journal disk_mib") / _site_mib(site, _SIZES.segment)
        case [site, *_, "core", "memory_mib"]:  # A growing array leaves its old copy in the heap.
            return 2 * INDEX_BYTES * gain(f"{site} entries count") / MIB
        case ["store", _, "gateway", "memory_mib"]:
            return SESSION_BYTES * gain("load sessions count") / MIB
    return 0


def emptied_bounds(site: str, sample: Sample) -> dict[str, float]:
    """Return the space that a store may keep after everything is deleted and compacted."""
    drive_bytes = {
        "blobs": MIB / 10,
        "journal": journal_bytes_max(_logged_bytes(site, sample)),
        "live_pages": retained_page_bytes(site, sample.__getitem__) + MIB,
        "free_pages": 2 * MIB,
        "reserve": reserve_bytes_max(MIB),
        "other": MIB,
    }
    return {f"{site} {name} disk_mib": _site_mib(site, size) for name, size in drive_bytes.items()}


def journal_bytes_max(
    logged_bytes: float, kept_bytes: int = _SIZES.journal_kept_min, segment: int = _SIZES.segment
) -> float:
    """Only whole segments are dropped, and the last is preallocated. The votes take the rest."""
    return min(logged_bytes, kept_bytes + segment) + segment + segment / 64


def reserve_bytes_max(transaction_bytes: int) -> float:
    """Return what the catalog preallocates for a transaction of this size."""
    return 1.5 * (_SIZES.floor // 4 + transaction_bytes)


def retained_page_bytes(site: str, value: Callable[[str], float]) -> float:
    """A split halves the number of rows, which beside larger rows can fill a third of a page."""
    return 3 * _retained_bytes(site, value)


def _retained_bytes(site: str, value: Callable[[str], float]) -> float:
    return sum(
        value(f"{site} {table} bytes") + _NODE_BYTES * value(f"{site} {table} rows")
        for table in _RETAINED_TABLES
    )


def _logged_bytes(site: str, sample: Sample) -> float:
    records = sample[f"{site} entries count"] + sample["load requests count"]
    return sample["load inline_bytes count"] + records * _RECORD_BYTES


def _written_since_scan(samples: Sequence[Sample]) -> float:
    scanned_s = samples[-1]["seconds"] - SCAN_PERIOD_S - _SCAN_S_MAX
    expired = (sample["load expiring count"] for sample in samples if sample["seconds"] < scanned_s)
    return samples[-1]["load expiring count"] - max(expired, default=0)


def _site_mib(site: str, drive_bytes: float) -> float:
    return DRIVES[site] * drive_bytes / MIB

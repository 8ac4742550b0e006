"""Tracks the buckets of the source that `--all` does not mirror.

The record ``ALL_BUCKETS`` stores their names, so that a promotion can list them even if the source
is lost.
"""

from collections.abc import Iterable
from typing import Final

from msgspec import Struct

from sos.base.names.bucket_names import is_bucket_name
from sos.catalog.schema.mirroring.mirror_tables import MIRRORS
from sos.catalog.schema.mirroring.mirrors import MirrorRecord, SourceState
from sos.catalog.store.reading.views import View
from sos.mirror.client import quoted
from sos.service.ingest.messages import decode, encode
from sos.service.mirror.messages import Buckets
from sos.status.mirror_types import SkippedBucket

# These limits keep the list small enough for one command.
_STORED_MAX: Final = 1000
_REASON_CHARS_MAX: Final = 200
_INCOMPLETE: Final = "it is itself a mirror, and is added once its first copy is complete"
_TAKEN: Final = (
    "this cluster has its own bucket of that name: copy its objects elsewhere before you delete it "
    "or add it with --adopt"
)
_UNKNOWN: Final = "the source has not said which buckets it withholds"


class _Discovery(Struct, frozen=True, kw_only=True):
    """What the last list of the source's buckets showed."""

    skipped: tuple[tuple[str, str], ...] = (("", _UNKNOWN),)  # Names and reasons.
    deleted: tuple[str, ...] = ()  # The excluded buckets that the source no longer offers.


def discovered_state(
    offered: Buckets, search: MirrorRecord, revision: int, taken: Iterable[str] = ()
) -> SourceState:
    """Return the state in which the record ``ALL_BUCKETS`` stores the skipped buckets.

    ``search`` is that record, and had ``revision`` when it asked the source. ``taken`` has the
    offered names that belong to other buckets in this cluster.
    """
    incomplete = [(name, _INCOMPLETE) for name, cluster in offered.mirrors if not cluster]
    given = [*(offered.skipped or ()), *incomplete, *((name, _TAKEN) for name in taken)]
    skipped = [
        (name, quoted(reason)[:_REASON_CHARS_MAX]) for name, reason in given if is_bucket_name(name)
    ]
    if len(skipped) > _STORED_MAX:
        skipped[_STORED_MAX:] = [("", f"only the first {_STORED_MAX:,} are named")]
    deleted = sorted({*search.excluded} - {*offered.names})
    found = encode(_Discovery(skipped=tuple(skipped), deleted=tuple(deleted)))
    return SourceState.of_discovery(found, revision)


def skipped_buckets(view: View, search: MirrorRecord) -> list[SkippedBucket]:
    """Return the buckets that ``ALL_BUCKETS`` skips and that have no mirror of their own."""
    found = decode(_Discovery, search.discovery) if search.discovery else _Discovery()
    skipped = [SkippedBucket(bucket=name, reason=reason) for name, reason in found.skipped]
    for name in sorted({*search.excluded} - {*found.deleted}):
        adopt = "" if view.bucket(name) is None else " --adopt"
        command = f"sos mirror create {name} --from {search.source.url}{adopt}"
        reason = f"its mirror was removed or promoted: `{command}` includes it again"
        skipped.append(SkippedBucket(bucket=name, reason=reason, is_excluded=True))
    return [bucket for bucket in skipped if view.get(MIRRORS, bucket.bucket) is None]


def refusal_of(name: str, offered: Buckets) -> str:
    """Say why the source does not offer the bucket ``name``."""
    if reason := dict(offered.skipped or ()).get(name):
        return f"this key may not mirror {name}: {quoted(reason)}"
    return (
        f"the source has no bucket {name} that this key may mirror: check the name, and that the "
        "key belongs to the bucket's account and has sos:MirrorBucket on it"
    )

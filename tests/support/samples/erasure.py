"""Sample commands of erasure coding."""

from sos.catalog.schema.commands import RaiseLevel
from sos.catalog.schema.model import Fragment, Scheme
from sos.catalog.schema.replicas.erasure import (
    AbandonFragments,
    AgeMark,
    AgeMarks,
    DecodeBlob,
    EncodeBlob,
    MarkExempt,
    RecordAgeMarks,
    ReplaceFragments,
    SetBucketErasure,
    SetErasure,
    SetErasureAge,
    Swap,
)
from tests.support.samples.catalog import NODES, blob_id

SCHEME = Scheme(2, 1)
SIZE_BYTES = 6 << 20


def encoding(holders=NODES[:3], *, scheme=SCHEME, first=10):
    """Encode blob 1. The fragments' ids count up from ``first``, and each CRC is the position."""
    fragments = (
        Fragment(blob_id(first + at), SIZE_BYTES // scheme.data, bytes([at]) * 8, node)
        for at, node in enumerate(holders)
    )
    return EncodeBlob(blob=blob_id(1), scheme=scheme, fragments=tuple(fragments))


def replacement(old, holder, number=20, **changes):
    new = old._replace(blob=blob_id(number), holder=holder, **changes)
    return ReplaceFragments(blob=blob_id(1), swaps=(Swap(old=old.blob, new=new),))


THIRTEENTH_COMMANDS = {
    "raise_level_13": RaiseLevel(level=13),
    "set_erasure": SetErasure(scheme=SCHEME),
    "set_erasure_off": SetErasure(scheme=None),
    "set_erasure_age": SetErasureAge(after_s=60),
    "record_age_marks": RecordAgeMarks(state=AgeMarks(marks=(AgeMark(time_ms=5, index=7),))),
    "set_bucket_erasure": SetBucketErasure(bucket="bucket", is_exempt=True),
    "mark_exempt": MarkExempt(bucket="bucket", blobs=(blob_id(1),)),
    "encode_blob": encoding(),
    "replace_fragments": replacement(encoding().fragments[0], NODES[3]),
    "decode_blob": DecodeBlob(blob=blob_id(1), holders=NODES[:2], checked_index=77),
}
ORPHAN_COMMANDS = {"abandon_fragments": AbandonFragments(blobs=(blob_id(1),))}

"""Sample commands of erasure coding, and queries of a catalog's holder sets and dropped blobs."""

from copy import replace

from sos.catalog.schema.codec import encode_members
from sos.catalog.schema.commands import (
    Idempotent,
    NewBytes,
    RaiseLevel,
    WholeContent,
)
from sos.catalog.schema.model import Fragment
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
from sos.catalog.schema.replicas.placement import SetRetiring
from sos.catalog.store.reading.drops import list_dropped
from sos.catalog.store.reading.views import View
from sos.shared.redundancy import Scheme
from tests.support.samples.catalog import (
    CHECKSUM,
    EIGHTH_COMMANDS,
    MD5,
    NODES,
    SECOND_COMMANDS,
    blob_body,
    blob_id,
    copy,
    inline_body,
    member,
    put,
    put_key,
    transact,
)

SCHEME = Scheme(2, 1)
SIZE_BYTES = 6 << 20


def encoding(holders=NODES[:3], *, scheme=SCHEME, first=10):
    """Encode blob 1. The fragments' ids count up from ``first``, and each CRC is the position."""
    fragments = (
        Fragment(blob_id(first + at), SIZE_BYTES // scheme.data, bytes([at]) * 8, node)
        for at, node in enumerate(holders)
    )
    return EncodeBlob(blob=blob_id(1), scheme=scheme, fragments=tuple(fragments))


def encoded_body(number=1, holders=NODES[:3], *, scheme=SCHEME):
    fragments = encoding(holders, scheme=scheme, first=10 * number).fragments
    return replace(blob_body(number, (), size=SIZE_BYTES), scheme=scheme, fragments=fragments)


def writes_of(body):
    """Return each kind of command that carries a body."""
    whole = WholeContent(body=body, md5=MD5, checksum=CHECKSUM)
    return {
        "put": put("key", body),
        "part": replace(SECOND_COMMANDS["upload_part"], body=body),
        "copy": replace(copy("source", "key"), new=NewBytes(body=body, md5=MD5)),
        "import": replace(EIGHTH_COMMANDS["import_marker"], whole=whole),
        "transaction": transact(put_key("small", inline_body(99)), put_key("key", body)),
        "retry": Idempotent(fingerprint=b"f" * 32, now_ms=5, write=put("key", body)),
    }


def replacement(old, holder, number=20, **changes):
    new = replace(old, blob=blob_id(number), holder=holder, **changes)
    return ReplaceFragments(blob=blob_id(1), swaps=(Swap(old=old.blob, new=new),))


THIRTEENTH_COMMANDS = {
    "raise_level_13": RaiseLevel(level=13),
    "set_erasure": SetErasure(scheme=SCHEME),
    "set_erasure_off": SetErasure(scheme=None),
    "set_erasure_age": SetErasureAge(after_s=60),
    "set_retiring": SetRetiring(node="n1@0000000000000001", is_retiring=True),
    "set_erasure_age_2": SetErasureAge(after_s=600, is_explicit=True),
    "record_age_marks": RecordAgeMarks(state=AgeMarks(marks=(AgeMark(time_ms=5, index=7),))),
    "set_bucket_erasure": SetBucketErasure(bucket="bucket", is_exempt=True),
    "mark_exempt": MarkExempt(bucket="bucket", blobs=(blob_id(1),)),
    "encode_blob": encoding(),
    "replace_fragments": replacement(encoding().fragments[0], NODES[3]),
    "decode_blob": DecodeBlob(blob=blob_id(1), holders=NODES[:2], checked_index=77),
}
SIXTEENTH_COMMANDS = {
    "raise_level_16": RaiseLevel(level=16),
    **{f"encoded_{kind}": write for kind, write in writes_of(encoded_body()).items()},
}
ORPHAN_COMMANDS = {"abandon_fragments": AbandonFragments(blobs=(blob_id(1),))}


def set_members(catalog, *nodes):
    catalog.store.apply([catalog.log.payload(encode_members(tuple(map(member, nodes))))])


def read(catalog, query, *arguments):
    with catalog.store.view() as view:
        return query(view, *arguments)


def sets(catalog):
    return read(catalog, lambda view: [(one.scheme, one.holders) for one in view.holder_sets()])


def dropping(catalog):
    return read(catalog, lambda view: [n for n in NODES if list_dropped(view, n, limit=1)])


def forgotten(catalog):
    return [one.blob for one in read(catalog, View.forgotten)]

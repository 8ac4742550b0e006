"""The rules that change the form of a blob, between replicas and fragments. Pure.

``tests/support/models/erasure.py`` shows what goes wrong without each rule.
"""

from collections.abc import Sequence
from copy import replace

from sos.base.free_space import EncodingRoom
from sos.base.limits import OBJECT_BYTES_MAX
from sos.catalog.redundancy import Redundancy
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.replicas.drops import drop_progress, fenced
from sos.catalog.rules.replicas.new_files import can_list, due_scheme, id_refusal, is_complete
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.rules.view import (
    AddBlob,
    AddTombstone,
    CatalogView,
    Decision,
    DeleteRow,
    ForgetBlob,
    PutRow,
    ReplaceBlob,
    Write,
)
from sos.catalog.schema.commands import Position
from sos.catalog.schema.model import BlobRecord, Fragment, NodeId
from sos.catalog.schema.replicas.drop_tables import DROPPED, Dropped
from sos.catalog.schema.replicas.erasure import (
    AbandonFragments,
    DecodeBlob,
    EncodeBlob,
    MarkExempt,
    RecordAgeMarks,
    ReplaceFragments,
    SetBucketErasure,
)
from sos.catalog.schema.replicas.erasure_tables import (
    AGE_MARKS,
    ENCODABLE,
    EXEMPT_BUCKETS,
    Encodable,
    Exemption,
)
from sos.catalog.schema.replicas.holder_sets import HOLDER_SETS
from sos.catalog.schema.results import Done, Rejection
from sos.shared.redundancy import Scheme

_UNCHANGED = Decision(Done(existed=False))
_SMALLEST_SCHEME = Scheme(2, 1)


def encoding_room(view: CatalogView) -> EncodingRoom:
    """Return how much disk space uploads must leave free for the encoder.

    The catalog knows only the number and the total size of the encodable blobs. With a scheme, the
    total serves as an upper bound for the largest blob. Without a scheme, the mean serves as an
    upper bound for the smallest blob: once that blob is encoded, the freed space serves the next.
    """
    backlog = view.get(ENCODABLE, None) or Encodable()
    scheme = placement_policy(view).erasure
    if scheme is not None:
        # Blobs without any replica cannot be encoded. Reserving space for them would leave `sos
        # restore` no space to bring them back.
        missing = view.get(HOLDER_SETS, ())
        stored_bytes = max(backlog.size_bytes - (missing.size_bytes if missing else 0), 0)
        return EncodingRoom(min(stored_bytes, OBJECT_BYTES_MAX), scheme.data)
    if len(view.members()) < _SMALLEST_SCHEME.total:
        return EncodingRoom()
    return EncodingRoom(backlog.size_bytes // max(backlog.blob_count, 1), _SMALLEST_SCHEME.data)


@rule_for(EncodeBlob)
def decide_encode_blob(view: CatalogView, command: EncodeBlob, position: Position) -> Decision:
    """Record a blob's new fragments, and release the replicas or fragments that they replace."""
    record = view.blob_file(command.blob)
    if record is None or not _is_due(view, record, command):
        return _UNCHANGED
    encoded = replace(record, holders=(), scheme=command.scheme, fragments=command.fragments)
    if not is_complete(encoded) or not can_list(view, encoded, command.fragments):
        return _UNCHANGED
    drops = (
        PutRow(DROPPED, (member.node, record.blob), Dropped(position.index))
        for member in view.members()  # A non-member would never clear its dropped row.
        if member.node in record.holders
    )
    return Decision(Done(), [*_change_form(record, encoded), *drops])


def _is_due(view: CatalogView, record: BlobRecord, command: EncodeBlob) -> bool:
    """Return whether the blob should change to the command's scheme, under the current policy."""
    is_fragment = record.parent is not None
    if is_fragment or (record.is_exempt and record.is_replicated):
        return False
    return record.scheme != command.scheme and command.scheme == due_scheme(view)


@rule_for(ReplaceFragments)
def decide_replace_fragments(
    view: CatalogView, command: ReplaceFragments, position: Position
) -> Decision:
    """Replace fragments with rebuilt or moved ones, unless any old fragment is already gone."""
    record = view.blob_file(command.blob)
    if record is None or not command.swaps:
        return _UNCHANGED
    new = {swap.old: swap.new for swap in command.swaps}
    pairs = [(old, new[old.blob]) for old in record.fragments if old.blob in new]
    if len(pairs) != len(command.swaps) or not all(_has_same_bytes(*pair) for pair in pairs):
        return _UNCHANGED
    changed = replace(record, fragments=tuple(new.get(old.blob, old) for old in record.fragments))
    if not can_list(view, changed, list(new.values())):
        return _UNCHANGED
    return Decision(Done(), _change_form(record, changed))


def _has_same_bytes(old: Fragment, new: Fragment) -> bool:
    return (old.size_bytes, old.crc64) == (new.size_bytes, new.crc64)


@rule_for(DecodeBlob)
def decide_decode_blob(view: CatalogView, command: DecodeBlob, position: Position) -> Decision:
    """Record whole replicas and forget the fragments, if a write quorum of replicas remains.

    A replica does not count if an earlier drop may still unlink it. The placement policy need not
    ask for decoding, because a restore uses the same command to bring back a lost blob.
    """
    record = view.blob_file(command.blob)
    if record is None or record.scheme is None:
        return _UNCHANGED
    holders = sorted({node for node in command.holders if not _may_unlink(view, node, command)})
    if not _is_quorum(view, holders):
        return _UNCHANGED
    whole = replace(record, holders=tuple(holders), scheme=None, fragments=())
    return Decision(Done(), _change_form(record, whole))


def _may_unlink(view: CatalogView, node: NodeId, command: DecodeBlob) -> bool:
    """Return whether the node may have unlinked its replica since the check, or soon will."""
    is_outdated = command.checked_index < drop_progress(view, node).cleared_through
    return is_outdated or bool(fenced(view, node, [command.blob]))


def _is_quorum(view: CatalogView, holders: Sequence[NodeId]) -> bool:
    redundancy = Redundancy(placement_policy(view), view.members())
    return len(redundancy.staying.intersection(holders)) >= redundancy.write_quorum


def _change_form(before: BlobRecord, after: BlobRecord) -> list[Write]:
    """Return the writes that store ``after``, and add and forget the rows of its fragments."""
    old = before.fragment_records()
    new = after.fragment_records()
    return [
        ReplaceBlob(after),
        *(AddBlob(fragment) for fragment in new if fragment not in old),
        *(ForgetBlob(fragment) for fragment in old if fragment not in new),
    ]


@rule_for(AbandonFragments)
def decide_abandon_fragments(
    view: CatalogView, command: AbandonFragments, position: Position
) -> Decision:
    """Write a tombstone for each unused fragment id, so that no delayed command can register it."""
    unused = [blob for blob in dict.fromkeys(command.blobs) if id_refusal(view, blob) is None]
    return Decision(Done(existed=bool(unused)), [*map(AddTombstone, unused)])


@rule_for(RecordAgeMarks)
def decide_record_age_marks(
    view: CatalogView, command: RecordAgeMarks, position: Position
) -> Decision:
    """Store the age marks for the leader. No rule reads them."""
    return Decision(Done(), [PutRow(AGE_MARKS, None, command.state)])


@rule_for(SetBucketErasure)
def decide_set_bucket_erasure(
    view: CatalogView, command: SetBucketErasure, position: Position
) -> Decision:
    """Opt a bucket out of erasure coding, or back in."""
    name = command.bucket
    if view.bucket(name) is None:
        return Decision(Rejection.NO_SUCH_BUCKET)
    if command.is_exempt == (view.get(EXEMPT_BUCKETS, name) is not None):
        return _UNCHANGED
    if command.is_exempt:
        return Decision(Done(), [PutRow(EXEMPT_BUCKETS, name, Exemption(position.index))])
    return Decision(Done(), [DeleteRow(EXEMPT_BUCKETS, name)])


@rule_for(MarkExempt)
def decide_mark_exempt(view: CatalogView, command: MarkExempt, position: Position) -> Decision:
    """Copy the bucket's exemption from erasure coding to the listed blobs.

    The value comes from the catalog and not from the command, so a delayed command cannot undo a
    newer setting.
    """
    if view.bucket(command.bucket) is None:
        return Decision(Rejection.NO_SUCH_BUCKET)
    is_exempt = view.get(EXEMPT_BUCKETS, command.bucket) is not None
    writes: list[Write] = [
        ReplaceBlob(replace(record, is_exempt=is_exempt))
        for record in map(view.blob_file, dict.fromkeys(command.blobs))
        if record is not None and record.parent is None and record.is_exempt != is_exempt
    ]
    return Decision(Done(existed=bool(writes)), writes)

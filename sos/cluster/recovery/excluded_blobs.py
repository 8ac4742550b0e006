"""Counts the blobs that cannot be read without the members that `sos recover` excludes.

A member votes before it holds every blob, so survivors with the whole log can still lack blobs.
"""

from collections.abc import Collection, Iterable, Iterator, Set
from contextlib import suppress

from msgspec import Struct

from sos.base.packing import PackingError
from sos.catalog.redundancy import Redundancy
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.codec import decode_command, decode_entry
from sos.catalog.schema.commands import Command, ReportHolders, blob_bodies
from sos.catalog.schema.model import BlobBody, BlobId, BlobRecord, NodeId
from sos.catalog.schema.replicas.drops import DropReplicas
from sos.catalog.schema.replicas.erasure import DecodeBlob, EncodeBlob, ReplaceFragments
from sos.catalog.store.reading.views import View
from sos.shared.redundancy import Scheme


class _Form(Struct, frozen=True):
    """One way in which a blob may be stored: as its own file, or as these fragments."""

    scheme: Scheme | None
    files: list[BlobId]


def count_excluded_blobs(view: View, unapplied: Iterable[bytes], kept: Set[str]) -> int:
    """Return the number of blobs that have enough holders, but too few among ``kept``.

    ``unapplied`` holds the payloads of the log entries after ``view``. Blobs that those entries
    delete, and blobs of commands that will be rejected, are still counted, so the result is an
    upper bound.
    """
    # The survivors are passed as learners, because the catalog may not list all of them yet.
    survivors = Redundancy(placement_policy(view), (), learners=map(NodeId, kept))
    unapplied_blobs = _Unapplied(view)
    for command in _commands(unapplied):
        unapplied_blobs.add(command)
    count = sum(
        any(_is_excluded(unapplied_blobs.nodes(form), survivors.of(form.scheme)) for form in forms)
        for forms in unapplied_blobs.forms.values()
    )
    if any(_holds_every_blob(view, NodeId(node)) for node in kept):
        return count
    after = b""
    while page := view.blobs(after):
        applied_blobs = (
            record
            for record in page
            if record.parent is None and record.blob not in unapplied_blobs.forms
        )
        count += sum(
            _is_excluded(record.nodes, survivors.of(record.scheme)) for record in applied_blobs
        )
        after = page[-1].blob
    return count


def _is_excluded(holders: Collection[NodeId], survivors: Redundancy) -> bool:
    """Return whether a blob has enough holders to be read, but not among the survivors."""
    return len(holders) >= survivors.needed and survivors.is_lost(holders)


def _holds_every_blob(view: View, node: NodeId) -> bool:
    """Return whether ``node`` certainly holds every blob.

    The list of missing replicas is known to be complete only for a founding member, and only
    if the cluster has always used full replication.
    """
    if view.holder_index() is not None:
        return False
    replicas = view.member_replicas(node)
    return replicas is not None and replicas.since_index <= 1 and not replicas.blobs_missing


class _Unapplied:
    """The blobs that unapplied commands create or change.

    Apply may reject a command that changes a blob's form, so ``forms`` keeps the earlier forms too.
    """

    def __init__(self, view: View) -> None:
        self._view = view
        # The holders of each file, which is a whole blob or a fragment.
        self._holders: dict[BlobId, set[NodeId]] = {}
        self.forms: dict[BlobId, list[_Form]] = {}

    def nodes(self, form: _Form) -> set[NodeId]:
        return {node for file in form.files for node in self._holders[file]}

    def add(self, command: Command) -> None:
        for body in blob_bodies(command):
            if self._view.blob_file(body.blob) is None:  # A resent write changes nothing.
                self._add_body(body)
        if isinstance(command, ReportHolders):
            for blob in filter(self._load, command.gained):
                self._holders[blob].add(command.node)
            for blob in filter(self._load, command.lost):
                self._holders[blob].discard(command.node)
        elif isinstance(command, DropReplicas):  # Assume the worst: that apply accepts each drop.
            for surplus in command.replicas:
                if self._load(surplus.blob):
                    self._holders[surplus.blob].discard(surplus.node)
        elif isinstance(command, EncodeBlob | ReplaceFragments | DecodeBlob):
            self._load(command.blob)
            if forms := self.forms.get(command.blob):
                forms.append(self._next_form(forms[-1], command))

    def _add_body(self, body: BlobBody) -> None:
        self._holders.setdefault(body.blob, set(body.holders))
        fragments = [self._add(fragment.record(body.blob)) for fragment in body.fragments]
        self.forms.setdefault(body.blob, [_Form(body.scheme, fragments or [body.blob])])

    def _next_form(self, form: _Form, command: EncodeBlob | ReplaceFragments | DecodeBlob) -> _Form:
        """Return the blob's form after ``command``, and record the holders of its new files."""
        blob = command.blob
        if isinstance(command, DecodeBlob):
            self._holders[blob] = set(command.holders)
            return _Form(None, [blob])
        if isinstance(command, EncodeBlob):
            return _Form(
                command.scheme, [self._add(fragment.record(blob)) for fragment in command.fragments]
            )
        swapped = {swap.old: self._add(swap.new.record(blob)) for swap in command.swaps}
        return _Form(form.scheme, [swapped.get(file, file) for file in form.files])

    def _load(self, file: BlobId) -> bool:
        """Load the blob that ``file`` belongs to from the catalog.

        Return False if it is unknown.
        """
        if file not in self._holders and (record := self._view.blob_file(file)) is not None:
            if record.parent is not None:
                self._load(record.parent)
            else:
                self._add(record)
                fragments = [self._add(fragment) for fragment in record.fragment_records()]
                self.forms[file] = [_Form(record.scheme, fragments or [file])]
        return file in self._holders

    def _add(self, record: BlobRecord) -> BlobId:
        self._holders.setdefault(record.blob, set(record.holders))
        return record.blob


def _commands(payloads: Iterable[bytes]) -> Iterator[Command]:
    for payload in payloads:
        with suppress(PackingError):  # A member list is not a batch of commands.
            for operation in decode_entry(payload):
                with suppress(PackingError):  # Apply also rejects an undecodable command.
                    yield decode_command(operation.command)

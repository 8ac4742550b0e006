"""Counts the blobs that are held only by members that `sos recover` excludes.

A member votes before it holds every blob, so survivors with the whole log can still lack blobs.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Set
from contextlib import suppress

from sos.base.packing import PackingError
from sos.catalog.redundancy import Redundancy
from sos.catalog.rules.placement import placement_policy
from sos.catalog.schema.codec import decode_command, decode_entry
from sos.catalog.schema.commands import Command, CopyObject, PutObject, ReportHolders, UploadPart
from sos.catalog.schema.model import BlobBody, BlobId, Body, NodeId
from sos.catalog.schema.replicas.drops import DropReplicas
from sos.catalog.store.views import View


def count_excluded_blobs(view: View, unapplied: Iterable[bytes], kept: Set[str]) -> int:
    """Return the number of blobs that have holders, but none among ``kept``.

    ``unapplied`` holds the payloads of the log entries after ``view``. Blobs that those entries
    delete, and blobs of commands that will be rejected, are still counted, so the result is an
    upper bound.
    """
    # The catalog may not list a survivor yet.
    survivors = Redundancy(placement_policy(view), (), learners=map(NodeId, kept))
    newer = _holders_after(view, unapplied)
    count = sum(_is_excluded(holders, survivors) for holders in newer.values())
    if any(_has_all(view, NodeId(node)) for node in kept):
        return count
    after = b""
    while page := view.blobs(after):
        count += sum(one.blob not in newer and _is_excluded(one.holders, survivors) for one in page)
        after = page[-1].blob
    return count


def _is_excluded(holders: Collection[NodeId], survivors: Redundancy) -> bool:
    return bool(holders) and survivors.is_lost(holders)


def _has_all(view: View, node: NodeId) -> bool:
    """Return whether ``node`` certainly holds every blob.

    The list of missing replicas is known to be complete only for a founding member, and only
    if the cluster has always used full replication.
    """
    if view.holder_index() is not None:
        return False
    copies = view.member_replicas(node)
    return copies is not None and copies.since_index <= 1 and not copies.blobs_missing


def _holders_after(view: View, payloads: Iterable[bytes]) -> dict[BlobId, set[NodeId]]:
    """Return the holders of each blob that the entries in ``payloads`` create or report on."""
    holders: dict[BlobId, set[NodeId]] = {}
    for command in _commands(payloads):
        if isinstance(body := _body_of(command), BlobBody):
            holders.setdefault(body.blob, set(body.holders))
        elif isinstance(command, ReportHolders):
            has_copy = dict.fromkeys(command.gained, True) | dict.fromkeys(command.lost, False)
            for blob, is_there in has_copy.items():
                if blob not in holders and (record := view.blob_file(blob)) is not None:
                    holders[blob] = set(record.holders)
                if blob in holders:
                    (holders[blob].add if is_there else holders[blob].discard)(command.node)
        elif isinstance(command, DropReplicas):  # Assume the worst: that apply accepts each drop.
            for surplus in command.replicas:
                if (record := view.blob_file(surplus.blob)) is not None:
                    holders.setdefault(surplus.blob, set(record.holders))
                holders.get(surplus.blob, set()).discard(surplus.node)
    return holders


def _commands(payloads: Iterable[bytes]) -> Iterator[Command]:
    for payload in payloads:
        with suppress(PackingError):  # A member list is not a batch of commands.
            for operation in decode_entry(payload):
                with suppress(PackingError):  # Apply also rejects an undecodable command.
                    yield decode_command(operation.command)


def _body_of(command: Command) -> Body | None:
    if isinstance(command, PutObject | UploadPart):
        return command.body
    if isinstance(command, CopyObject) and command.new is not None:
        return command.new.body
    return None

"""The rules for the GC holds of backups. Pure.

Apply has no clock, so the leader times each lease and proposes the end of a hold that has expired.

The leader's command to end a hold names the number of renewals that it saw, so a renewal that
commits first wins.

A hold keeps files, not rows: deleted inline bodies must come from the snapshot, and resync does not
repair or move the replicas of a deleted blob. Ending a hold is a write, so it waits while a
majority of the disks has no space for log entries.
"""

from __future__ import annotations

from dataclasses import replace

from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.view import CatalogView, Decision, PutRow
from sos.catalog.schema.backups import HOLDS_MAX, BackupState, GcHold
from sos.catalog.schema.commands import BeginHold, EndHold, Position, RenewHold
from sos.catalog.schema.results import Done
from sos.catalog.schema.tables import BACKUPS


@rule_for(BeginHold)
def decide_begin_hold(view: CatalogView, command: BeginHold, position: Position) -> Decision:
    """Add a hold at this log index, unless its id is in use or there are too many."""
    state = _state(view)
    if state.find(command.hold) is not None or len(state.holds) >= HOLDS_MAX:
        return Decision(Done(existed=False))
    hold = GcHold(hold=command.hold, index=position.index, lease_s=command.lease_s)
    return _store(replace(state, holds=(*state.holds, hold)))


@rule_for(RenewHold)
def decide_renew_hold(view: CatalogView, command: RenewHold, position: Position) -> Decision:
    """Count a renewal. A hold that has ended stays ended, because its blobs may be gone.

    For the same reason, a hold covers neither an earlier snapshot nor a second one.
    """
    state = _state(view)
    if (old := state.find(command.hold)) is None:
        return Decision(Done(existed=False))
    new = replace(old, renewals=old.renewals + 1)
    if (index := command.snapshot_index) is not None:
        if old.snapshot_index not in (None, index) or not old.index <= index < position.index:
            return Decision(Done(existed=False))
        new = replace(new, snapshot_index=index)
    return _store(replace(state, holds=tuple(new if each is old else each for each in state.holds)))


@rule_for(EndHold)
def decide_end_hold(view: CatalogView, command: EndHold, position: Position) -> Decision:
    """Remove a hold, and record its backup even if an earlier attempt removed the hold."""
    state = _state(view)
    ended = state.find(command.hold)
    if ended is not None and command.if_renewals not in (None, ended.renewals):
        return Decision(Done(existed=False))
    holds = tuple(each for each in state.holds if each is not ended)
    new = BackupState(holds=holds, last=command.backup or state.last)
    return Decision(Done(existed=False)) if new == state else _store(new)


def _state(view: CatalogView) -> BackupState:
    return view.get(BACKUPS, None) or BackupState()


def _store(state: BackupState) -> Decision:
    return Decision(Done(), [PutRow(BACKUPS, None, state)])

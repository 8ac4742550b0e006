"""The rules for the GC holds of backups. Pure.

Apply has no clock, so the leader times each lease and proposes the end of a hold that has expired.

The leader's command to end a hold names the number of renewals that it saw, so a renewal that
commits first wins.

A hold keeps the files of deleted blobs, but not their catalog rows. A backup must therefore read
inline bodies from its snapshot, and resync neither repairs nor moves the replicas of a deleted
blob. Ending a hold needs a log entry, so it waits while a majority of the disks is full.
"""

from copy import replace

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
    """Count a renewal, and narrow the hold to the backup's snapshot if the command names one.

    An ended hold cannot be renewed, because its blobs may already be unlinked. For the same reason,
    the snapshot must not precede the hold, and a narrowed hold cannot move to another snapshot.
    """
    state = _state(view)
    if (old := state.find(command.hold)) is None:
        return Decision(Done(existed=False))
    new = replace(old, renewals=old.renewals + 1)
    if (index := command.snapshot_index) is not None:
        has_other_snapshot = old.snapshot_index not in (None, index)
        is_taken_during_hold = old.index <= index < position.index
        if has_other_snapshot or not is_taken_during_hold:
            return Decision(Done(existed=False))
        new = replace(new, snapshot_index=index)
    return _store(replace(state, holds=tuple(new if hold is old else hold for hold in state.holds)))


@rule_for(EndHold)
def decide_end_hold(view: CatalogView, command: EndHold, position: Position) -> Decision:
    """Remove a hold, and record its backup even if an earlier attempt removed the hold."""
    state = _state(view)
    ended = state.find(command.hold)
    if ended is not None and command.if_renewals not in (None, ended.renewals):
        return Decision(Done(existed=False))
    holds = tuple(hold for hold in state.holds if hold is not ended)
    new = BackupState(holds=holds, last=command.backup or state.last)
    return Decision(Done(existed=False)) if new == state else _store(new)


def _state(view: CatalogView) -> BackupState:
    return view.get(BACKUPS, None) or BackupState()


def _store(state: BackupState) -> Decision:
    return Decision(Done(), [PutRow(BACKUPS, None, state)])

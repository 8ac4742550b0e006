"""The rule that stores the position of the rebalancing pass. Pure."""

from __future__ import annotations

from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.view import CatalogView, Decision, PutRow
from sos.catalog.schema.commands import Position
from sos.catalog.schema.replicas.rebalancing import RecordRebalance
from sos.catalog.schema.results import Done
from sos.catalog.schema.tables import REBALANCE_PASS


@rule_for(RecordRebalance)
def decide_record_rebalance(
    view: CatalogView, command: RecordRebalance, position: Position
) -> Decision:
    """Store the position. A deposed leader may set it back, which only repeats some work."""
    stored = view.get(REBALANCE_PASS, None)
    if stored is not None and (stored == command.state or not command.state.covers(stored)):
        return Decision(Done(existed=False))
    return Decision(Done(), [PutRow(REBALANCE_PASS, None, command.state)])

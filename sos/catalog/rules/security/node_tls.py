"""The rules for requiring TLS between nodes, and for the phases of a cluster key rotation. Pure."""

from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.view import CatalogView, Decision, PutRow
from sos.catalog.schema.commands import AdvanceKeyRotation, Position, RequireTls
from sos.catalog.schema.results import Done
from sos.catalog.schema.security.node_tls import NodeTlsRecord, RotationPhase
from sos.catalog.schema.tables import NODE_TLS


@rule_for(RequireTls)
def decide_require_tls(view: CatalogView, command: RequireTls, position: Position) -> Decision:
    """Create the record, unless it exists."""
    if view.get(NODE_TLS, None) is not None:
        return Decision(Done())
    return Decision(Done(), [PutRow(NODE_TLS, None, NodeTlsRecord())])


@rule_for(AdvanceKeyRotation)
def decide_advance_key_rotation(
    view: CatalogView, command: AdvanceKeyRotation, position: Position
) -> Decision:
    """Enter the next phase. A new rotation may replace one whose key no member uses yet."""
    old = view.get(NODE_TLS, None)
    new = command.to
    if old is None:
        is_next = False
    elif new.phase is RotationPhase.TRUST:
        is_next = new.rotation == old.rotation + 1 and old.phase is not RotationPhase.USE
    else:
        is_next = new.rotation == old.rotation and new.phase.value == old.phase.value + 1
    if not is_next:
        return Decision(Done(existed=False))
    return Decision(Done(), [PutRow(NODE_TLS, None, new)])

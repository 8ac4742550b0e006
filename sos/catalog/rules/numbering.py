"""The rule that skips numbers (see ``sos.catalog.schema.numbering``). Pure."""

from copy import replace

from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.view import CatalogView, Decision, PutRow
from sos.catalog.schema.commands import Position
from sos.catalog.schema.numbering import SKIPPED_MAX, Numbering, SkipNumbers
from sos.catalog.schema.results import Done
from sos.catalog.schema.tables import NUMBERING


def numbering_of(view: CatalogView) -> Numbering:
    return view.get(NUMBERING, None) or Numbering()


@rule_for(SkipNumbers)
def decide_skip_numbers(view: CatalogView, command: SkipNumbers, position: Position) -> Decision:
    """Skip forward only, so that numbers ascend in log order."""
    skipped = min(max(command.skipped, position.skipped), SKIPPED_MAX)
    numbering = replace(numbering_of(view), skipped=skipped)
    return Decision(Done(), [PutRow(NUMBERING, None, numbering)])

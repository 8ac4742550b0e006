"""The rules of the catalog: ``decide(view, command, position)`` returns a ``Decision``.

Rules are pure, total and deterministic. They use no clock, randomness or I/O, and a rejection is a
value. Every node decides the same command at the same position against the same state, so every
node writes the same rows. An exception from a rule means a broken invariant, and the process stops
so that replicas cannot diverge.

Read ``view`` first: it defines what a rule can read and write. Then read ``objects``.
"""

# Importing a module registers its rules.
from sos.catalog.rules import numbering, trusted_time  # noqa: F401
from sos.catalog.rules.buckets import bucket, encryption_default, lifecycle, quota  # noqa: F401
from sos.catalog.rules.feed import changes, deliveries, webhooks  # noqa: F401
from sos.catalog.rules.history import (  # noqa: F401
    mirror_leases,
    schedules,
    snapshots,
    tasks,
    trimming,
    wrong_marks,
)
from sos.catalog.rules.mirror import management, rounds, staging  # noqa: F401
from sos.catalog.rules.objects import imports, invocation, multipart, object, transaction  # noqa: A004, F401
from sos.catalog.rules.registry import RULES, decide, rule_for
from sos.catalog.rules.replicas import backups, blob, drops, erasure, placement  # noqa: F401
from sos.catalog.rules.security import (  # noqa: F401
    access_keys,
    aws_mode,
    identities,
    master_keys,
    node_tls,
)
from sos.catalog.rules.view import CatalogView, Decision
from sos.catalog.schema.command_registry import COMMAND_REGISTRY
from sos.catalog.schema.commands import Position, RaiseLevel
from sos.catalog.schema.results import Done

__all__ = ["CatalogView", "Decision", "decide"]


@rule_for(RaiseLevel)
def decide_raise_level(view: CatalogView, command: RaiseLevel, position: Position) -> Decision:
    """Write nothing, because apply records the level of every command before deciding it."""
    return Decision(Done())


assert RULES.keys() == COMMAND_REGISTRY.encoders.keys(), "every command needs a rule"

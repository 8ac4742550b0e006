"""Maps each command to its rule. Pure."""

from collections.abc import Callable
from typing import Any, Final

from sos.catalog.rules.view import CatalogView, Decision
from sos.catalog.schema.commands import Command, Position

type Rule[C] = Callable[[CatalogView, C, Position], Decision]

RULES: Final[dict[type, Rule[Any]]] = {}


def rule_for[C](command_type: type[C]) -> Callable[[Rule[C]], Rule[C]]:
    """Return a decorator that registers a function as the rule for ``command_type``."""

    def register(function: Rule[C]) -> Rule[C]:
        assert command_type not in RULES, f"{command_type.__name__} already has a rule"
        RULES[command_type] = function
        return function

    return register


def decide(view: CatalogView, command: Command, position: Position) -> Decision:
    """Return the result and the writes of ``command`` at ``position``. Nothing is modified."""
    return RULES[type(command)](view, command, position)

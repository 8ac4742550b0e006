"""Maps each command to its rule. Pure."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, TypeVar

from sos.catalog.rules.view import CatalogView, Decision
from sos.catalog.schema.commands import Command, Position

_Command = TypeVar("_Command")
Rule = Callable[[CatalogView, _Command, Position], Decision]

RULES: Final[dict[type, Rule[Any]]] = {}


def rule_for(command_type: type[_Command]) -> Callable[[Rule[_Command]], Rule[_Command]]:
    """Return a decorator that registers a function as the rule for ``command_type``."""

    def register(function: Rule[_Command]) -> Rule[_Command]:
        assert command_type not in RULES, f"{command_type.__name__} already has a rule"
        RULES[command_type] = function
        return function

    return register


def decide(view: CatalogView, command: Command, position: Position) -> Decision:
    """Return the result and the writes of ``command`` at ``position``. Nothing is modified."""
    return RULES[type(command)](view, command, position)

"""Says whether the running command reads or changes its cluster.

A command changes its cluster unless a rule here says otherwise, so a new command is safe.
"""

import enum
from typing import Final

import click
from click.core import ParameterSource

_READING_VERBS: Final = frozenset({"list", "show", "diff", "find", "explain", "check", "verify"})
_READING_COMMANDS: Final = frozenset(
    {"status", "doctor", "trace", "watch", "member may-stop", "mirror wait"}
)
_READING_FLAGS: Final = frozenset({"--dry-run", "--verify"})
# These commands show a setting or a state, unless they get an optional parameter of their own.
_SHOWING_BY_DEFAULT: Final = frozenset(
    {
        "bucket erasure",
        "bucket history",
        "bucket quota",
        "bucket website",
        "scrub",
        "snapshot schedule",
    }
)
_SHARED_FLAGS: Final = frozenset(
    {
        "--admin",
        "--admin-ca",
        "--admin-token-file",
        "--data",
        "--endpoint",
        "--json",
        "--profile",
        "--yes",
    }
)


class Effect(enum.Enum):
    NONE = enum.auto()  # The command contacts no cluster, or identifies the node itself.
    READ = enum.auto()
    CHANGE = enum.auto()


def effect_of(context: click.Context) -> Effect:
    """Classify the command of ``context`` by its name and its parsed arguments."""
    name = command_name(context)
    given = {
        parameter.opts[0]
        for parameter in context.command.params
        if not parameter.required
        and context.get_parameter_source(parameter.name or "") is ParameterSource.COMMANDLINE
    }
    if name == "restore" and given.isdisjoint({"--bucket", "--missing"}):
        return Effect.NONE
    is_read = (
        context.command.name in _READING_VERBS
        or name in _READING_COMMANDS
        or not given.isdisjoint(_READING_FLAGS)
        or (name in _SHOWING_BY_DEFAULT and given <= _SHARED_FLAGS)
    )
    return Effect.READ if is_read else Effect.CHANGE


def command_name(context: click.Context) -> str:
    """Return the words after `sos` that name the command."""
    if context.parent is None:
        return ""
    return f"{command_name(context.parent)} {context.command.name}".lstrip()

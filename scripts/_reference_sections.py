"""Renders the generated section of each reference page as Markdown.

The output must not depend on the machine, the terminal or the environment.
"""

from __future__ import annotations

import inspect
import json
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import click
import msgspec
from _environment import fail
from _reference_levels import actions_by_level
from _reference_moves import MOVE_COLUMNS, move_rows
from _reference_source import declared_exit_codes, declared_metrics

from sos.admin.authentication import AuthPolicy, DirectoryAccess
from sos.admin.routes import ROUTES
from sos.admin.routing import Route
from sos.cli.commands import sos
from sos.config.model import SETTINGS
from sos.config.rendering import literal_default
from sos.config.settings import Setting
from sos.iam.actions import ACTIONS
from sos.iam.declaration import Action


def _table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    def line(cells: Sequence[str]) -> str:
        return (
            "| " + " | ".join(" ".join(cell.split()).replace("|", r"\|") for cell in cells) + " |"
        )

    return "\n".join([line(header), "|" + "---|" * len(header), *map(line, rows)])


def _prose(text: str) -> str:
    """Format the flags, variables and paths of a plain help text as code."""
    literal = r"(?<![\w-])--[a-z][a-z0-9-]*|\b(?:SOS|AWS)_[A-Z_*]+|\b\w+/[\w*/-]+(?:\.\w+)?"
    return re.sub(rf"`[^`]*`|({literal})", lambda m: f"`{m[1]}`" if m[1] else m[0], text)


def _required(text: str | None, owner: str) -> str:
    if not text:
        fail(f"{owner} needs a description at its declaration")
    return inspect.cleandoc(text)


# --- Configuration --------------------------------------------------------------------------------
def _settings() -> str:
    header = ("Flag", "Variable", "TOML key", "Default", "Meaning")
    return _table(header, (_setting(setting) for setting in SETTINGS if setting.is_documented))


def _setting(setting: Setting) -> tuple[str, ...]:
    option, literal = setting.option, literal_default(setting)
    return (
        f"`{option.flag}`" if setting.is_on_command_line else "none",
        f"`{setting.variable}`",
        f"`{setting.key}`",
        _prose(option.default_text) or (f"`{literal}`" if literal else "none"),
        _prose(option.help),
    )


# --- Command line ---------------------------------------------------------------------------------
def _commands() -> str:
    contexts = list(_leaf_commands(click.Context(sos, info_name="sos")))
    summaries = (
        (
            f"[`{context.command_path}`](#{context.command_path.replace(' ', '-')})",
            _command_help(context).partition("\n\n")[0],
        )
        for context in contexts
    )
    blocks = (block for context in contexts for block in _command(context))
    return "\n\n".join([_table(("Command", "Purpose"), summaries), *blocks])


def _leaf_commands(context: click.Context) -> Iterator[click.Context]:
    group = context.command
    if not isinstance(group, click.Group):
        yield context
        return
    for name in group.list_commands(context):
        child = click.Context(group.get_command(context, name), context, info_name=name)
        yield from _leaf_commands(child)


def _command_help(context: click.Context) -> str:
    return _prose(_required(context.command.help, context.command_path))


def _command(context: click.Context) -> Iterator[str]:
    command, path = context.command, context.command_path
    yield f"## {path}"
    yield f"```text\n{path} {' '.join(command.collect_usage_pieces(context))}\n```"
    yield _command_help(context)
    options = [one for one in command.params if isinstance(one, click.Option) and not one.hidden]
    setting_flags = {setting.option.flag for setting in SETTINGS if setting.is_on_command_line}
    if setting_flags <= {option.opts[0] for option in options}:
        yield "The command takes the flag of every [setting](configuration.md#settings)."
        options = [option for option in options if option.opts[0] not in setting_flags]
    if options:
        yield _table(("Option", "Meaning"), (_option(option, context) for option in options))


def _option(option: click.Option, context: click.Context) -> tuple[str, str]:
    usage = ", ".join(option.opts)
    text = _required(option.help, f"{context.command_path} {usage}")
    text, _, default = text.removesuffix("]").partition(" [default: ")
    text = text[0].upper() + text[1:].rstrip().removesuffix(".") + "."
    if isinstance(option.type, click.Choice):
        # Markdown renderers disagree about a `|` inside code in a table, so list the choices here.
        usage += " VALUE"
        text += " Values: " + ", ".join(f"`{choice}`" for choice in option.type.choices) + "."
    elif not option.is_flag:
        usage += " " + option.make_metavar(context).replace("INTEGER RANGE", "N")
    if default or option.show_default:
        text += f" Default: {default or option.default}."
    return f"`{usage}`", _prose(text + (" Required." if option.required else ""))


# --- Admin API ------------------------------------------------------------------------------------
_JSON_TYPES = {
    msgspec.inspect.DataclassType: "object",
    msgspec.inspect.StructType: "object",
    msgspec.inspect.BoolType: "boolean",
    msgspec.inspect.IntType: "integer",
    msgspec.inspect.FloatType: "number",
    msgspec.inspect.NoneType: "null",
    msgspec.inspect.StrType: "string",
}


def _routes() -> str:
    public, blocks = [], []
    for method, path, route in ROUTES.declared():
        purpose = _required(route.handler.__doc__, f"{method} {path}")
        if not isinstance(route, Route):
            public.append((f"`{method} {path}`", purpose))
            continue
        blocks += [
            f"### {method} {path}",
            purpose,
            f"Signed with {_credentials(route.auth, route.needs)}.",
        ]
        if fields := getattr(msgspec.inspect.type_info(route.body), "fields", ()):
            blocks.append(_table(("Field", "Type", "Default", "Meaning"), map(_field, fields)))
    table = _table(("Route", "Purpose"), public)
    return "\n\n".join(["## Public routes", table, "## Signed routes", *blocks])


def _credentials(policy: AuthPolicy, needs: str | None) -> str:
    names = ["the root secret key"]
    if needs:
        names.append(f"a key that has `{needs}`")
    if policy.accepts_any_key:
        names = ["a user's key"]
    if policy.accepts_cluster_key:
        names.append("the cluster key")
    if policy.directory is DirectoryAccess.ALWAYS:
        names.append("a data directory secret")
    elif policy.directory is DirectoryAccess.IF_ROOT_REVOKED:
        names.append("a data directory secret if the root key is revoked")
    return ", or ".join(names)


def _field(field: msgspec.inspect.Field) -> tuple[str, ...]:
    schema = getattr(field.type, "extra_json_schema", None) or {}
    meaning = _required(schema.get("description"), f"the request field {field.name}")
    if field.required:
        default = "required"
    else:
        has_default = field.default is not msgspec.NODEFAULT and field.default
        default = f"`{json.dumps(field.default)}`" if has_default else "none"
    return f"`{field.encode_name}`", _json_type(field.type), default, meaning


def _json_type(info: Any) -> str:  # noqa: ANN401 - any class of msgspec.inspect
    match info:
        case msgspec.inspect.Metadata():
            return _json_type(info.type)
        case msgspec.inspect.UnionType():
            return " or ".join(map(_json_type, info.types))
        case msgspec.inspect.LiteralType():
            return " or ".join(f"`{json.dumps(value)}`" for value in info.values)
        case msgspec.inspect.VarTupleType():
            return f"array of {_json_type(info.item_type)}s"
    return _JSON_TYPES[type(info)]


# --- IAM API --------------------------------------------------------------------------------------
def _iam_actions() -> str:
    actions = sorted(ACTIONS.values(), key=lambda action: (action.is_operator_only, action.name))
    return _table(("Action", "Parameters", "Permission on", "Effect"), map(_iam_action, actions))


def _iam_action(action: Action) -> tuple[str, ...]:
    parameters = ", ".join(
        f"**{field.encode_name}**" if field.required else field.encode_name
        for field in sorted(msgspec.structs.fields(action.arguments), key=lambda f: not f.required)
    )
    resource = action.on.value.format("policy" if action.kind is None else action.kind.name.lower())
    summary = _required(action.summary, f"the IAM action {action.name}")
    return f"`{action.name}`", parameters, resource, summary


# --- Metrics and exit codes -----------------------------------------------------------------------
def _metrics() -> str:
    rows = (
        (f"`{one.name}`", one.kind, ", ".join(f"`{label}`" for label in one.labels), one.help)
        for one in declared_metrics()
    )
    return _table(("Metric", "Type", "Labels", "Meaning"), rows)


def _exit_codes() -> str:
    return _table(("Code", "Meaning"), ((str(code), text) for code, text in declared_exit_codes()))


def _feature_levels() -> str:
    rows = ((str(level), action) for level, action in actions_by_level())
    return _table(("Level", "Raised by"), rows)


def _moves() -> str:
    rows, notes = move_rows()
    listed = "\n".join(f"{number}. {note}" for number, note in enumerate(notes, 1))
    return f"{_table(MOVE_COLUMNS, rows)}\n\n{listed}"


SECTIONS = {
    "reference/configuration.md": _settings,
    "reference/command-line.md": _commands,
    "reference/admin-api.md": _routes,
    "reference/policies.md": _iam_actions,
    "reference/metrics.md": _metrics,
    "operating/recovery.md": _exit_codes,
    "reference/moves.md": _moves,
    "operating/upgrades.md": _feature_levels,
}

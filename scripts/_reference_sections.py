"""Renders the generated section of each reference page as Markdown.

The output must not depend on the machine, the terminal or the environment.
"""

from __future__ import annotations

import inspect
import json
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import click
import msgspec
from _environment import fail
from _reference_levels import actions_by_level
from _reference_moves import MOVE_COLUMNS, move_rows
from _reference_source import declared_exit_codes, declared_metrics

from sos.admin.operations.codes import COMMON_CODES
from sos.admin.operations.declaration import AuthPolicy, DirectoryAccess
from sos.admin.routes import ROUTES
from sos.admin.routing import Route
from sos.cli.commands import _TASKS, sos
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


def _summary(text: str | None, owner: str) -> str:
    """The first paragraph of a description, on one line."""
    return " ".join(_required(text, owner).partition("\n\n")[0].split())


# --- Configuration --------------------------------------------------------------------------------
def _settings() -> str:
    header = ("Flag or variable", "TOML key", "Default", "Meaning")
    return _table(header, (_setting(setting) for setting in SETTINGS if setting.is_documented))


def _setting(setting: Setting) -> tuple[str, ...]:
    option, literal = setting.option, literal_default(setting)
    derived = "SOS_" + option.flag.removeprefix("--").replace("-", "_").upper()
    if setting.is_on_command_line and setting.variable != derived:
        fail(f"the manual says that the variable of {option.flag} is {derived}")
    return (
        f"`{option.flag if setting.is_on_command_line else setting.variable}`",
        f"`{setting.key}`",
        _prose(option.default_text) or (f"`{literal}`" if literal else "none"),
        _prose(option.help),
    )


# --- Command line ---------------------------------------------------------------------------------
_SHARED_OPTION_USES_MIN = 30


def _commands() -> str:
    contexts = list(_leaf_commands(click.Context(sos, info_name="sos")))
    uses = Counter(
        _option(option, context)
        for context in contexts
        for option in context.command.params
        if isinstance(option, click.Option) and not option.hidden
    )
    shared = sorted(row for row, count in uses.items() if count >= _SHARED_OPTION_USES_MIN)
    lines = defaultdict(list)
    for context in contexts:
        lines[context.command_path.split()[1]].append(_command(context))
    blocks = ["## Shared options", _table(("Option", "Meaning"), shared)]
    for task, names in _TASKS.items():
        blocks += [f"## {task}", "\n".join(line for name in names for line in lines.pop(name))]
    if lines:
        fail(f"sos/cli/commands.py needs a task for {sorted(lines)}")
    return "\n\n".join(blocks)


def _leaf_commands(context: click.Context) -> Iterator[click.Context]:
    group = context.command
    if not isinstance(group, click.Group):
        yield context
        return
    for name in group.list_commands(context):
        child = click.Context(group.get_command(context, name), context, info_name=name)
        yield from _leaf_commands(child)


def _command(context: click.Context) -> str:
    command, path = context.command, context.command_path
    arguments = [piece for piece in command.collect_usage_pieces(context) if piece != "[OPTIONS]"]
    return f"- `{' '.join([path, *arguments])}`: {_prose(_summary(command.help, path))}"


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
    public, by_signer = [], defaultdict(list)
    for method, path, route in ROUTES.declared():
        name = f"`{method} {path}`"
        if not isinstance(route, Route):
            public.append(f"- {name}: {' '.join(_required(route.handler.__doc__, name).split())}")
            continue
        fields = ", ".join(f"`{field.encode_name}`" for field in _body_fields(route))
        usage = f"{name} ({fields})" if fields else name
        line = f"- {usage}: {_summary(route.handler.__doc__, name)}{_denies(route)}"
        by_signer[_credentials(route.operation.auth, route.operation.needs)].append(line)
    blocks = ["## Public routes", "\n".join(public), "## Signed routes"]
    for signer, lines in by_signer.items():
        blocks += [f"**Signed with {signer}:**", "\n".join(lines)]
    return "\n\n".join(blocks)


def api_details() -> str:
    """Describe every signed route with its fields, and every IAM action with its parameters."""
    blocks = [f"Every route can give these error codes: {', '.join(COMMON_CODES)}."]
    for method, path, route in ROUTES.declared():
        if not isinstance(route, Route):
            continue
        blocks += [
            f"## {method} {path}",
            _required(route.handler.__doc__, f"{method} {path}"),
            f"Signed with {_credentials(route.operation.auth, route.operation.needs)}."
            + _denies(route),
        ]
        if fields := _body_fields(route):
            blocks.append(_table(("Field", "Type", "Default", "Meaning"), map(_field, fields)))
        if fields := getattr(msgspec.inspect.type_info(route.operation.reply), "fields", ()):
            blocks.append(f"Reply: {', '.join(f'`{field.name}`' for field in fields)}.")
        if route.operation.errors:
            blocks.append(f"Error codes: {', '.join(route.operation.errors)}.")
    rows = (_iam_action(ACTIONS[name]) for name in sorted(ACTIONS))
    header = ("Action", "Parameters (required ones are bold)", "Permission on", "Effect")
    return "\n\n".join([*blocks, "## IAM actions", _table(header, rows)])


def _denies(route: Route) -> str:
    resource = route.operation.resource
    if resource is None:
        return ""
    text = f" *Deny* on {resource.lookup.value}: `{'`, `'.join(resource.actions)}`"
    for field, actions in (resource.if_set or {}).items():
        text += f"; with `{field}` also `{'`, `'.join(actions)}`"
    return f"{text}."


def _body_fields(route: Route) -> Sequence[msgspec.inspect.Field]:
    return getattr(msgspec.inspect.type_info(route.operation.body), "fields", ())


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
    names = defaultdict(list)
    for action in sorted(ACTIONS.values(), key=lambda one: (one.is_operator_only, one.name)):
        names[_iam_resource(action)].append(f"`{action.name}`")
    rows = ((resource, ", ".join(actions)) for resource, actions in names.items())
    return (
        f"{_table(('Permission on', 'Actions'), rows)}\n\n"
        "In a checkout, `python3 scripts/reference.py --api` prints each action's parameters and "
        "effect."
    )


def _iam_resource(action: Action) -> str:
    return action.on.value.format("policy" if action.kind is None else action.kind.name.lower())


def _iam_action(action: Action) -> tuple[str, ...]:
    parameters = ", ".join(
        f"**{field.encode_name}**" if field.required else field.encode_name
        for field in sorted(msgspec.structs.fields(action.arguments), key=lambda f: not f.required)
    )
    summary = _required(action.summary, f"the IAM action {action.name}")
    return f"`{action.name}`", parameters, _iam_resource(action), summary


# --- Metrics and exit codes -----------------------------------------------------------------------
def _metrics() -> str:
    lines = defaultdict(list)
    for metric in declared_metrics():
        labels = "{" + ",".join(metric.labels) + "}" if metric.labels else ""
        lines[metric.kind].append(f"- `{metric.name}{labels}`: {metric.help.removesuffix('.')}.")
    return "\n\n".join(f"## {kind.title()}s\n\n" + "\n".join(lines[kind]) for kind in sorted(lines))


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

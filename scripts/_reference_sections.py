"""Renders the generated section of each reference page as Markdown.

The output must not depend on the machine, the terminal or the environment.
"""

import inspect
import json
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import click
import msgspec
from _environment import fail
from _reference_moves import MOVES, move_notes, move_rows
from _reference_source import declared_exit_codes, declared_metrics
from _reference_variables import OTHER_VARIABLES

from sos.admin.operations.codes import COMMON_CODES
from sos.admin.operations.declaration import AuthPolicy, DirectoryAccess
from sos.admin.routes import ROUTES
from sos.admin.routing import Route
from sos.base.features import LIMITS_BELOW_LEVEL
from sos.cli.commands import _TASKS, sos
from sos.cli.minio import other_flags
from sos.cli.node_options import NodeCommand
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
    flag = r"(?<![\w-])--[a-z][a-z0-9-]*"
    literal = rf"{flag}|\b(?:SOS|AWS|MINIO)_[A-Z0-9_*]+|(?<![\w/:.-])\w+/[\w*/-]+(?:\.\w+)?"
    return re.sub(rf"`[^`]*`|({literal})", lambda m: f"`{m[1]}`" if m[1] else m[0], text)


def _required(text: str | None, owner: str) -> str:
    if not text:
        fail(f"{owner} needs a description at its declaration")
    return inspect.cleandoc(text)


def _code_list(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


# --- Configuration --------------------------------------------------------------------------------
def _settings() -> str:
    header = ("Flag and variable", "TOML key", "Default", "Meaning")
    settings = _table(header, (_setting(setting) for setting in SETTINGS if setting.is_documented))
    others = ((_code_list(names.split()), text) for names, text in OTHER_VARIABLES.items())
    return f"{settings}\n\n## Other variables\n\n{_table(('Variable', 'Meaning'), others)}"


def _setting(setting: Setting) -> tuple[str, ...]:
    option = setting.option
    literal = literal_default(setting)
    flags = [option.flag] if setting.is_on_command_line else []
    return (
        _code_list([*flags, setting.variable]),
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
    entries = defaultdict(list)
    for context in contexts:
        entries[context.command_path.split()[1]].append(_command(context, shared))
    blocks = ["## Shared options", _table(("Option", "Meaning"), shared)]
    for task, names in _TASKS.items():
        blocks += [f"## {task}", *(entry for name in names for entry in entries.pop(name))]
    if entries:
        fail(f"sos/cli/commands.py needs a task for {sorted(entries)}")
    return "\n\n".join(blocks)


def _leaf_commands(context: click.Context) -> Iterator[click.Context]:
    group = context.command
    if not isinstance(group, click.Group):
        yield context
        return
    for name in group.list_commands(context):
        child = click.Context(group.get_command(context, name), context, info_name=name)
        yield from _leaf_commands(child)


def _command(context: click.Context, shared: Sequence[tuple[str, str]]) -> str:
    command = context.command
    path = context.command_path
    usage = " ".join([path, *command.collect_usage_pieces(context)])
    blocks = [f"### {path}", f"`{usage}`"]
    for paragraph in _required(command.help, path).split("\n\n"):
        if paragraph.startswith("\b"):  # Click's mark for lines that must not be wrapped.
            blocks.append(f"```text{paragraph[1:]}\n```")
        else:
            blocks.append(_prose(" ".join(paragraph.split())))
    options = [option for option in command.params if isinstance(option, click.Option)]
    setting_flags = {setting.option.flag for setting in SETTINGS if setting.is_on_command_line}
    if isinstance(command, NodeCommand):
        blocks.append("It takes the flag of every [setting](configuration.md#settings).")
        options = [option for option in options if option.opts[0] not in setting_flags]
    rows = {option.opts[0]: _option(option, context) for option in options if not option.hidden}
    if own := [row for row in rows.values() if row not in shared]:
        blocks.append(_table(("Option", "Meaning"), own))
    if flags := [flag for flag, row in rows.items() if row in shared]:
        blocks.append(f"[Shared options](#shared-options): {_code_list(flags)}.")
    if path in ("sos minio plan", "sos minio server"):
        flags = [option.opts[0] for option in other_flags.options()]
        blocks.append(f"These flags of MinIO cause a warning or an error: {_code_list(flags)}.")
    return "\n\n".join(blocks)


def _option(option: click.Option, context: click.Context) -> tuple[str, str]:
    usage = ", ".join([*option.opts, *option.secondary_opts])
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
    msgspec.inspect.DictType: "object",
    msgspec.inspect.TypedDictType: "object",
    msgspec.inspect.AnyType: "JSON value",
    msgspec.inspect.BoolType: "boolean",
    msgspec.inspect.IntType: "integer",
    msgspec.inspect.FloatType: "number",
    msgspec.inspect.NoneType: "null",
    msgspec.inspect.StrType: "string",
}


def _routes() -> str:
    public = []
    signed = [f"Every route can give these error codes: {_code_list(COMMON_CODES)}."]
    for method, path, route in ROUTES.declared():
        name = f"{method} {path}"
        text = _required(route.handler.__doc__, name)
        if isinstance(route, Route):
            signed += [f"### {name}", text, *_route_details(route)]
        else:
            public.append(f"- `{name}`: {' '.join(text.split())}")
    return "\n\n".join(["## Public routes", "\n".join(public), "## Signed routes", *signed])


def _route_details(route: Route) -> Iterator[str]:
    operation = route.operation
    yield f"Signed with {_credentials(operation.auth, operation.needs)}.{_denies(route)}"
    if fields := _fields(operation.body):
        yield _table(("Field", "Type", "Default", "Meaning"), map(_field, fields))
    if fields := _fields(operation.reply):
        typed = (f"`{field.encode_name}` ({_json_type(field.type)})" for field in fields)
        yield f"Reply: {', '.join(typed)}."
    if operation.errors:
        yield f"Error codes: {_code_list(operation.errors)}."


def _denies(route: Route) -> str:
    resource = route.operation.resource
    if resource is None:
        return ""
    text = f" *Deny* on {resource.lookup.value}: `{'`, `'.join(resource.actions)}`"
    for field, actions in (resource.if_set or {}).items():
        text += f"; with `{field}` also `{'`, `'.join(actions)}`"
    return f"{text}."


def _fields(record: object) -> Sequence[msgspec.inspect.Field]:
    return getattr(msgspec.inspect.type_info(record), "fields", ())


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
        case msgspec.inspect.EnumType():
            return " or ".join(f"`{json.dumps(member.value)}`" for member in info.cls)
        case msgspec.inspect.VarTupleType() | msgspec.inspect.ListType():
            return f"array of {_json_type(info.item_type)}s"
    return _JSON_TYPES[type(info)]


# --- IAM API --------------------------------------------------------------------------------------
def _iam_actions() -> str:
    header = ("Action", "Parameters (required ones are bold)", "Permission on", "Effect")
    return _table(header, (_iam_action(ACTIONS[name]) for name in sorted(ACTIONS)))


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


def _level_limits() -> str:
    return "\n".join(f"- {limit}" for limit in LIMITS_BELOW_LEVEL)


def _moves() -> str:
    blocks = [_table(("Aspect", *MOVES, "When the bucket is deleted"), move_rows())]
    for move in MOVES:
        blocks += [f"## {move}", _table(("Aspect", "Carried", "Note"), move_notes(move))]
    return "\n\n".join(blocks)


SECTIONS = {
    "reference/configuration.md": _settings,
    "reference/command-line.md": _commands,
    "reference/admin-api.md": _routes,
    "reference/policies.md": _iam_actions,
    "reference/metrics.md": _metrics,
    "operating/recovery.md": _exit_codes,
    "operating/upgrades.md": _level_limits,
    "reference/moves.md": _moves,
}

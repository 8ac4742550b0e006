"""Refuses an empty or blank value for every flag and argument, unless it is listed here.

An unset shell variable gives an empty value, as in `--account "$TENANT"`. If that value counted as
absent, it would select the default: the root account, the whole bucket, or another cluster.
"""

import re
from functools import partial
from typing import Any, Final

import click
from click.core import ParameterSource

from sos.base.text.text_input import trim
from sos.cli.buckets.arguments import KEY_TEXT, label_of
from sos.cli.target.effects import command_name

# Each pattern matches a command and one of its parameters.
_MAY_BE_EMPTY: Final = (
    r"(serve|config check) (?!--config$).+",  # The loader has a rule for each setting.
    r"minio (server|plan) .+",  # These commands read their flags as MinIO does.
    r"key \w+ --name|.+ --(description|display-name)",  # Labels.
    r"issuer \w+ --internal-url",
    r"(bench|prove) --session-token",
    # These commands only read.
    r"(status|doctor) --(admin|data)",
    r"(watch|\w+ list) --prefix|watch --after|policy explain resource",
)


def refuse_empty_values(command: click.Command) -> None:
    """Make each parameter check its values before its own callback runs."""
    for param in command.params:
        param.callback = partial(_checked, param.callback)


def _checked(callback: Any, ctx: click.Context, param: click.Parameter, value: object) -> object:  # noqa: ANN401
    is_typed = ctx.get_parameter_source(param.name) is ParameterSource.COMMANDLINE
    values = value if isinstance(value, tuple) else (value,)
    if is_typed and any(_is_empty(item, param) for item in values):
        subject = f"{command_name(ctx)} {param.opts[0]}"
        if not any(re.fullmatch(pattern, subject) for pattern in _MAY_BE_EMPTY):
            advice = "" if param.required else ": give a value, or leave it out"
            raise click.UsageError(f"{label_of(param)} is empty{advice}", ctx)
    return value if callback is None else callback(ctx, param, value)


def _is_empty(value: object, param: click.Parameter) -> bool:
    """Blanks are part of a key or a prefix, so they select only the keys that have them."""
    return isinstance(value, str) and not (value if param.type is KEY_TEXT else trim(value))

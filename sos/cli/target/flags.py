"""The options that name a cluster. Each decorator also resolves them."""

import functools
from collections.abc import Callable, Sequence
from typing import Any, Final, cast

import click

from sos.cli.credentials import data_option
from sos.cli.options import FILE, TRIMMED, ConnectionOption, connection_option
from sos.cli.target.effects import effect_of
from sos.cli.target.profile import may_use_aws_variables, own_profile_flag, profile_option
from sos.cli.target.resolver import Target
from sos.net.address import ADMIN_DEFAULT

_DEFAULT: Final = f"[default: SOS_ADMIN, else the node of --data, else {ADMIN_DEFAULT}]"


class AdminOption(ConnectionOption):
    """``--admin``. It holds the rules by which its command, and Tab completion, find a cluster."""

    def __init__(
        self,
        declarations: Sequence[str],
        *,
        is_for_s3_port: bool,
        uses_sos_data: bool,
        **attributes: Any,  # noqa: ANN401
    ) -> None:
        super().__init__(declarations, **attributes)
        self.is_for_s3_port = is_for_s3_port
        self._uses_sos_data = uses_sos_data

    def choose_target(self, context: click.Context) -> Target:
        """Build the ``Target`` of the parsed flags, and make it the current one."""
        flags = context.params
        given = flags[self.name]
        target = context.obj = Target(
            admin_flags=(given,) if isinstance(given, str) else given or (),
            data_flag=flags.get("data"),
            ca=flags["admin_ca"],
            token_file=flags["admin_token_file"],
            uses_sos_data=self._uses_sos_data,
            # Beside an admin port, --endpoint names the store of a backup.
            endpoint_flag=flags["endpoint"] if self.is_for_s3_port else None,
            profile_flag=own_profile_flag(),
            uses_aws_variables=may_use_aws_variables(),
            effect=effect_of(context),
        )
        return target


def admin_option_of(command: click.Command) -> AdminOption:
    [option] = (param for param in command.params if isinstance(param, AdminOption))
    return option


def admin_option[Function: Callable[..., Any]](function: Function) -> Function:
    """Add ``--admin`` and its related flags. The command receives ``admin``, an AdminEndpoint."""
    return _with_target(function, "admin", _DEFAULT)


def admins_option[Function: Callable[..., Any]](function: Function) -> Function:
    """Like ``admin_option``, for a command that can continue through another node."""
    repeat = "Repeat it to name nodes that take over if the first fails."
    return _with_target(function, "admins", f"{repeat} {_DEFAULT}")


def restore_admin_option[Function: Callable[..., Any]](function: Function) -> Function:
    """Like ``admin_option``, but a forgotten SOS_DATA cannot select the cluster to write to."""
    return _with_target(function, "admin", _DEFAULT, uses_sos_data=False)


def endpoint_options[Function: Callable[..., Any]](function: Function) -> Function:
    """Add the flags of a command that calls the S3 port, for which it uses ``s3_settings``."""
    return connection_option(
        "--endpoint",
        metavar="URL",
        type=TRIMMED,
        help="The S3 endpoint of any node. [default: that of --profile, --admin, --data, "
        "AWS_ENDPOINT_URL, AWS_PROFILE, SOS_ADMIN or SOS_DATA]",
    )(_with_target(data_option(function), None, "The command uses that node's S3 port."))


def _with_target[Function: Callable[..., Any]](
    function: Function, parameter: str | None, more_help: str, *, uses_sos_data: bool = True
) -> Function:
    """Build the ``Target``, and pass its admin endpoints as ``parameter``."""
    name = parameter or "admin"
    is_repeatable = parameter == "admins"

    @click.option(
        "--admin",
        name,
        cls=AdminOption,
        is_for_s3_port=not parameter,
        uses_sos_data=uses_sos_data,
        metavar="[https://]HOST:PORT",
        multiple=is_repeatable,
        help=f"The admin address of any node. {more_help}",
    )
    @connection_option(
        "--admin-ca",
        metavar="FILE",
        type=FILE,
        envvar="SOS_ADMIN_CA",
        help="Use HTTPS, and trust these PEM certificates instead of the system's. "
        "[default: SOS_ADMIN_CA]",
    )
    @connection_option(
        "--admin-token-file",
        metavar="FILE",
        type=FILE,
        envvar="SOS_ADMIN_TOKEN_FILE",
        help="The bearer token for may-stop, and for the status under --admin-auth all. "
        "[default: SOS_ADMIN_TOKEN_FILE, else SOS_ADMIN_TOKEN]",
    )
    @profile_option
    @functools.wraps(function)
    def command(*args: object, **flags: Any) -> object:  # noqa: ANN401
        context = click.get_current_context()
        target = admin_option_of(context.command).choose_target(context)
        for flag in (name, "admin_ca", "admin_token_file", *(() if parameter else ("data",))):
            del flags[flag]
        if parameter:
            flags[parameter] = target.admins if is_repeatable else target.admins[0]
        return function(*args, **flags)

    return cast(Function, command)

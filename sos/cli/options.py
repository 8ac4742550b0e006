"""Flags, checks and error handling that several commands share."""

from __future__ import annotations

import functools
import os
import re
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final, NoReturn, TypeVar, cast

import click
from click.core import ParameterSource

from sos.admin.endpoint import AdminEndpoint, client_context, pinned_context
from sos.base.errors import StartRefused
from sos.base.text_input import trim
from sos.cli.local_node import (
    container_directory,
    default_directory,
    is_admin_port,
    is_listening,
    node_directory,
)
from sos.config import root_keys_file
from sos.config.addresses_file import NodeAddresses, read_addresses
from sos.config.admin_token import read_token
from sos.config.cluster_key import plain_key
from sos.config.model import ADMIN_DEFAULT, SETTINGS
from sos.config.parsers import parse_root_secret, parse_token
from sos.config.rendering import flag_help
from sos.config.secret_files import secret_variable
from sos.host.user_files import resolve_path
from sos.net.address import parse_address, split_scheme

Function = TypeVar("Function", bound=Callable[..., Any])

_ADMIN_FORM: Final = "[https://]HOST:PORT"


class UserPath(click.Path):
    """A path argument that ``resolve_path`` trims and expands."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:  # noqa: ANN401
        try:
            path = resolve_path(os.fspath(value), warn)
        except ValueError as error:
            self.fail(f"{value!r}: {error}", param, ctx)
        return super().convert(path, param, ctx)


class _Trimmed(click.ParamType[str]):
    name = "text"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        return trim(value)


# Types for options and arguments. The command itself reports a directory that it cannot read.
DIRECTORY = UserPath(readable=False)
TRIMMED = _Trimmed()
_FILE = UserPath(readable=False)


def node_options(function: Function) -> Function:
    """Add DIR, ``--config`` and a flag for each setting. ``given_flags`` reads ``**flags``."""
    for setting in reversed(SETTINGS):
        if setting.is_on_command_line:
            option = setting.option
            function = click.option(
                option.flag,
                metavar=option.format.placeholder,
                help=flag_help(setting),
                multiple=True,
                shell_complete=_FILE.shell_complete if option.format.is_path else None,
            )(function)
    function = click.argument(
        "directories", metavar="[DIR]...", nargs=-1, shell_complete=DIRECTORY.shell_complete
    )(function)
    config_help = "A TOML file of settings. SOS_* variables and flags override it."
    return click.option(
        "--config",
        "config_file",
        metavar="FILE",
        help=config_help,
        shell_complete=_FILE.shell_complete,
    )(function)


def given_flags(flags: Mapping[str, Any]) -> dict[str, tuple[str, ...]]:
    """Every value of each flag that was given, by flag name. DIR counts as ``--data``."""
    given = {name.replace("_", "-"): texts for name, texts in flags.items() if texts}
    for directory in given.pop("directories", ()):
        for data in given.get("data", ()):
            if _real_path(data) != _real_path(directory):
                raise click.UsageError(
                    f"the directory {directory!r} differs from --data {data!r}: give only one"
                )
        given["data"] = (directory,)
    return given


def _real_path(path: str) -> str:
    return os.path.realpath(os.path.expanduser(trim(path)))


def admin_option(function: Function) -> Function:
    """Add ``--admin`` and its related flags. The command receives ``admin``, an AdminEndpoint."""
    return _admin_flag("admin")(_with_endpoints(function))


def admins_option(function: Function) -> Function:
    """Like ``admin_option``, for a command that can continue through another node."""
    repeat = "Repeat it to name nodes that take over if the first fails. "
    return _admin_flag("admins", repeat)(_with_endpoints(function))


def restore_admin_option(function: Function) -> Function:
    """Like ``admin_option``, but a forgotten SOS_DATA cannot select the cluster to write to."""
    return _admin_flag("admin")(_with_endpoints(function, is_restore=True))


def _admin_flag(name: str, more_help: str = "") -> Callable[[Function], Function]:
    def default() -> str | list[str]:
        address = os.environ.get("SOS_ADMIN", str(ADMIN_DEFAULT))
        return [address] if name == "admins" else address

    return click.option(
        "--admin",
        name,
        metavar=_ADMIN_FORM,
        multiple=name == "admins",
        default=default,
        help=f"The admin address of any node. {more_help}"
        f"[default: SOS_ADMIN, else the node of --data, else {ADMIN_DEFAULT}]",
    )


def _with_endpoints(function: Function, *, is_restore: bool = False) -> Function:
    """Add the flags that apply to every ``--admin``, and turn each address into an endpoint."""

    @click.option(
        "--admin-ca",
        metavar="FILE",
        type=_FILE,
        envvar="SOS_ADMIN_CA",
        help="Use HTTPS, and trust these PEM certificates instead of the system's. "
        "[default: SOS_ADMIN_CA]",
    )
    @click.option(
        "--admin-token-file",
        metavar="FILE",
        type=_FILE,
        envvar="SOS_ADMIN_TOKEN_FILE",
        help="The bearer token with which to read the status under --admin-auth all. "
        "[default: SOS_ADMIN_TOKEN_FILE, else SOS_ADMIN_TOKEN]",
    )
    @functools.wraps(function)
    def command(*args: object, **flags: Any) -> object:  # noqa: ANN401
        given = flags.get("data") and node_directory(flags["data"])
        data = given or (container_directory() if is_restore else default_directory())
        node = read_addresses(data) if data else None
        name = "admins" if "admins" in flags else "admin"
        # The directory of a restore may be that of a node which does not exist yet.
        if data and not is_admin_given(name) and (node or not is_restore):
            address = _address_of(data, node, is_flag=bool(given))
            flags[name] = [address] if name == "admins" else address
        endpoint = functools.partial(
            _endpoint,
            node=node,
            ca=flags.pop("admin_ca"),
            token=_token(flags.pop("admin_token_file")),
            secrets=_signing_secrets(data),
        )
        if "admins" in flags:
            flags["admins"] = tuple(map(endpoint, flags["admins"]))
        else:
            flags["admin"] = endpoint(flags["admin"])
        return function(*args, **flags)

    return cast(Function, command)


def is_admin_given(parameter: str = "admin") -> bool:
    """Whether ``--admin`` or SOS_ADMIN names the node for the running command."""
    source = click.get_current_context().get_parameter_source(parameter)
    return source is not ParameterSource.DEFAULT or "SOS_ADMIN" in os.environ


def _address_of(data: str, node: NodeAddresses | None, *, is_flag: bool) -> str:
    """Return the value of ``--admin`` that a data directory stands for."""
    if node is None:
        if not is_flag or _secret_in(data):  # Otherwise reading the keys reports the error.
            warn(f"no node's address can be read from {data!r}, so {ADMIN_DEFAULT} is used")
        return str(ADMIN_DEFAULT)
    # Scripts pass the --data of a stopped member for its keys alone.
    if is_flag and not is_admin_port(node, ADMIN_DEFAULT) and not is_listening(data):
        warn(f"the node of {data!r} is not at {node.admin_address}, so {ADMIN_DEFAULT} is used")
        return str(ADMIN_DEFAULT)
    can_pin = os.access(node.admin_certificate, os.R_OK) and not _is_ca_flag_given()
    return f"https://{node.admin_address}" if can_pin else node.admin_url


def _is_ca_flag_given() -> bool:
    source = click.get_current_context().get_parameter_source("admin_ca")
    return source is ParameterSource.COMMANDLINE


def _endpoint(
    text: str, *, node: NodeAddresses | None, ca: str | None, token: str, secrets: tuple[str, ...]
) -> AdminEndpoint:
    try:
        scheme, rest = split_scheme(text)
        if scheme == "https" and not re.search(r":[^\]]*\Z", rest):
            rest += ":443"  # as behind a proxy
        address = parse_address("127.0.0.1" + rest if rest.startswith(":") else rest)
    except ValueError as error:
        raise click.UsageError(f"--admin {text!r}: {error}") from error
    if scheme == "http" and _is_ca_flag_given():
        raise click.UsageError(f"--admin-ca needs HTTPS, but --admin is {text!r}")
    try:
        tls = client_context(ca) if scheme == "https" or (ca and not scheme) else None
    except ValueError as error:
        fail(f"--admin-ca {ca}: {error}", 2)
    if node and is_admin_port(node, address) and scheme != "http" and not _is_ca_flag_given():
        with suppress(ValueError):  # The node has no certificate, or this user cannot read it.
            tls = pinned_context(node.admin_certificate)
    return AdminEndpoint(
        host=address.host, port=address.port, tls=tls, token=token, secrets=secrets
    )


def _token(path: str | None) -> str:
    try:
        return read_token(path) if path else parse_token(os.environ.get("SOS_ADMIN_TOKEN", ""))
    except ValueError as error:
        fail(f"{f'--admin-token-file {path}' if path else 'SOS_ADMIN_TOKEN'}: {error}", 2)


def _signing_secrets(data: str | None) -> tuple[str, ...]:
    """The keys that are at hand. None is required, because most nodes ask for none."""
    found = []
    with suppress(ValueError):
        found.append(parse_root_secret(secret_variable(root_keys_file.SECRET_VARIABLE)))
    with suppress(ValueError):
        found.append(plain_key(secret_variable("SOS_CLUSTER_KEY")))
    if data is not None:
        found.insert(0, _secret_in(data))
        if not any(found) and (node := read_addresses(data)) and node.is_minio_server:
            from sos.cli.minio.variables import root_password  # It imports the settings' loader.

            found.append(root_password())
    return tuple(filter(None, found))


def _secret_in(data: str) -> str:
    with suppress(OSError, ValueError):
        return root_keys_file.read_file(data).secret_key
    return ""


def confirm(question: str) -> None:
    """Ask for confirmation. Raises: CommandFailed unless the user agrees."""
    try:
        agrees = click.confirm(question)
    except click.Abort as error:
        click.echo()  # End the prompt's line.
        if isinstance(error.__context__, EOFError):
            fail("no input to confirm with, so nothing was changed: --yes skips the question", 2)
        raise CommandFailed("nothing was changed", 130) from None
    if not agrees:
        fail("nothing was changed")


class CommandFailed(click.ClickException):
    """Ends a command with a one-line message and the given exit code."""

    def __init__(self, message: str, exit_code: int) -> None:
        super().__init__(message)
        self._code = exit_code

    @property
    def exit_code(self) -> int:  # type: ignore[override]  # click has a class variable
        return self._code


def fail(message: str, exit_code: int = 1) -> NoReturn:
    """End the command with a one-line error message."""
    raise CommandFailed(message, exit_code)


def warn(message: str) -> None:
    click.echo(f"sos: warning: {message}", err=True)


def require_linux(command: str) -> None:
    """Raise StartRefused on another operating system. Client commands do not need this check."""
    if sys.platform != "linux":
        raise StartRefused(f"`{command}` needs Linux: run it in a container or a virtual machine")

"""Flags that several commands share, and the one way a command ends with an error."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from typing import Any, NoReturn, TypeVar

import click

from sos.base.text_input import trim
from sos.config.model import Address, parse_http_listener
from sos.config.user_files import resolve_path

Function = TypeVar("Function", bound=Callable[..., Any])

# flag, placeholder, help: every setting that `serve` and `config check` take
_NODE_FLAGS = (
    ("data", "DIR", "directory of this node's files"),
    ("name", "NAME", "which node of the seed list this is"),
    ("seeds", "NAME=HOST:PORT,...", "every first member and its node-to-node address"),
    ("join", "HOST:PORT,...", "node addresses of a cluster to become a member of"),
    ("listen", "HOST:PORT", "where the node port binds (default: its own address in the list)"),
    ("blob-listen", "HOST:PORT", "where blobs are taken (default: node port + 1)"),
    ("s3", "HOST:PORT", "S3 listener (default 127.0.0.1:9000)"),
    ("admin", "HOST:PORT", "admin listener (default 127.0.0.1:9400)"),
    ("gateways", "N", "gateway processes (default: one per core, at most 4)"),
    ("memory-bytes", "SIZE", "what this node may take, such as 1GiB (default: all it is given)"),
    ("scrub-bytes-s", "SIZE", "how fast the paced scrub re-reads blobs (default 10MiB)"),
    ("resync-bytes-s", "SIZE", "rate limit of resync, per second (default 128MiB)"),
    ("s3-tls-cert", "FILE", "certificate chain for HTTPS"),
    ("s3-tls-key", "FILE", "its private key"),
    ("region", "NAME", "the cluster's region (default: report us-east-1, accept any)"),
    ("s3-any-region", "true|false", "accept signatures for any region (default: unless --region)"),
    ("s3-compat", "aws|minio", "the store to follow where the two differ (default aws)"),
    ("s3-sigv2", "true|false", "accept Signature Version 2 (default true)"),
    ("trusted-proxies", "CIDR,...", "believe X-Forwarded-* and Forwarded from these addresses"),
    ("s3-domain", "NAME", "also serve buckets as BUCKET.NAME"),
    ("s3-superset", "true|false", "also accept what the RFCs allow and AWS refuses"),
    (
        "s3-new-bucket-acl",
        "enforced|open",
        "whether new buckets have ACLs and may be public (default enforced: neither)",
    ),
    ("cluster-key-file", "FILE", "file with the secret that all nodes share (or SOS_CLUSTER_KEY)"),
    (
        "membership-admit",
        "auto|manual",
        "with --join: ask to be admitted, or wait for `sos member add`",
    ),
    ("log-level", "LEVEL", "debug, info, warning or error"),
)


class UserPath(click.Path):
    """A path as a person types it: see ``resolve_path``."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:  # noqa: ANN401
        try:
            path = resolve_path(
                os.fspath(value), lambda text: click.echo(f"sos: warning: {text}", err=True)
            )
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


def node_options(function: Function) -> Function:
    """The flags of a node's configuration; the command receives them as ``**flags``."""
    for flag, placeholder, text in reversed(_NODE_FLAGS):
        function = click.option(f"--{flag}", metavar=placeholder, help=text, multiple=True)(
            function
        )
    return click.option("--config", "config_file", metavar="FILE", help="TOML file of settings")(
        function
    )


def given_flags(flags: Mapping[str, Any]) -> dict[str, tuple[str, ...]]:
    """Every value of each flag that was given, by flag name."""
    return {name.replace("_", "-"): texts for name, texts in flags.items() if texts}


def admin_option(function: Function) -> Function:
    """``--admin HOST:PORT`` of the node to ask."""
    return click.option(
        "--admin",
        "admin",
        metavar="HOST:PORT",
        default=lambda: os.environ.get("SOS_ADMIN", "127.0.0.1:9400"),
        help="admin address of any node (default 127.0.0.1:9400)",
        callback=_parse_admin,
    )(function)


def _parse_admin(context: click.Context, parameter: click.Parameter, value: str) -> Address:
    try:
        return parse_http_listener("127.0.0.1" + trim(value) if trim(value)[:1] == ":" else value)
    except ValueError as error:
        raise click.UsageError(f"--admin {value!r}: {error}") from error


def confirm(question: str) -> None:
    """Go on only if a person says yes. Raises: CommandFailed: nothing was changed."""
    try:
        agrees = click.confirm(question)
    except click.Abort as error:
        click.echo()  # end the line of the question
        if isinstance(error.__context__, EOFError):
            fail("nobody answers here, so nothing was changed: --yes goes on without a question", 2)
        raise CommandFailed("nothing was changed", 130) from None
    if not agrees:
        fail("nothing was changed")


class CommandFailed(click.ClickException):
    """A command ends with one line and its own exit code."""

    def __init__(self, message: str, exit_code: int) -> None:
        super().__init__(message)
        self._code = exit_code

    @property
    def exit_code(self) -> int:  # type: ignore[override]  # click has a class variable
        return self._code


def fail(message: str, exit_code: int = 1) -> NoReturn:
    """End the command with one line."""
    raise CommandFailed(message, exit_code)

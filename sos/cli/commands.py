"""The subcommands of `sos`, and the mapping from errors to messages and exit codes."""

from __future__ import annotations

import sys
from typing import Final

import click

from sos import __version__
from sos.base.errors import SosError, StartRefused
from sos.cli.options import given_flags, node_options, require_linux
from sos.config.loader import ConfigProblems, load
from sos.config.rendering import describe


class _Commands(click.Group):
    """Imports a command's module on first use, so that `sos serve` does not load rich."""

    _LAZY: Final = {
        "demo": ("sos.cli.demo", "demo"),
        "account": ("sos.cli.account", "account"),
        "backup": ("sos.cli.backup", "backup"),
        "bucket": ("sos.cli.bucket", "bucket"),
        "cluster": ("sos.cli.cluster", "cluster"),
        "status": ("sos.cli.status", "status"),
        "doctor": ("sos.cli.doctor", "doctor"),
        "encryption": ("sos.cli.encryption", "encryption"),
        "import": ("sos.cli.importer", "import_buckets"),
        "key": ("sos.cli.key", "key"),
        "lifecycle": ("sos.cli.lifecycle", "lifecycle"),
        "master-key": ("sos.cli.master_key", "master_key"),
        "member": ("sos.cli.member", "member"),
        "prove": ("sos.cli.prove", "prove"),
        "recover": ("sos.cli.recover", "recover"),
        "rejoin": ("sos.cli.rejoin", "rejoin"),
        "restore": ("sos.cli.restore", "restore"),
        "scrub": ("sos.cli.scrub", "scrub"),
        "verify": ("sos.cli.verify", "verify"),
    }

    # These run a node, or open a node's data directory.
    _LINUX_ONLY: Final = frozenset({"demo", "recover", "rejoin", "serve", "verify"})

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name, command, rest = super().resolve_command(ctx, args)
        wants_help = ctx.resilient_parsing or not set(rest).isdisjoint(ctx.help_option_names)
        if name in self._LINUX_ONLY and not wants_help:
            require_linux(f"sos {name}")
        return name, command, rest

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted([*super().list_commands(ctx), *self._LAZY])

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in self._LAZY:
            return super().get_command(ctx, cmd_name)
        from importlib import import_module

        module, name = self._LAZY[cmd_name]
        command: click.Command = getattr(import_module(module), name)
        return command


@click.group(cls=_Commands, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(__version__, prog_name="sos")
def sos() -> None:
    """A self-hosted S3 whose compare-and-swap you can trust."""


@sos.command()
@node_options
def serve(config_file: str | None, **flags: tuple[str, ...]) -> None:
    """Run one node that keeps its data in DIR, which is the same as --data.

    Without flags, this is a single node with S3 on port 9000 and the web console on port 9400. Its
    first start writes the root keys to DIR/root-keys, and generates them unless
    SOS_ROOT_ACCESS_KEY and SOS_ROOT_SECRET_KEY are set.

    Each flag can also be set as an SOS_* variable or in the TOML file. See
    docs/reference/configuration.md.
    """
    config = load(given_flags(flags), file=config_file)
    from sos.node.supervisor import serve as serve_node

    raise SystemExit(serve_node(config))


@sos.group()
def config() -> None:
    """Inspect a node's configuration."""


@config.command("check")
@node_options
def config_check(config_file: str | None, **flags: tuple[str, ...]) -> None:
    """Check the settings and print them as TOML, without secrets."""
    click.echo(describe(load(given_flags(flags), file=config_file)))


def run() -> None:
    """Run the command line. An error gives one line on stderr and a nonzero exit code."""
    try:
        code = sos.main(standalone_mode=False, prog_name="sos")
        raise SystemExit(code if isinstance(code, int) else 0)
    except ConfigProblems as error:
        for problem in error.problems:
            sys.stderr.write(f"sos: {problem}\n")
        raise SystemExit(error.exit_code) from None
    except click.exceptions.NoArgsIsHelpError as error:
        sys.stderr.write(f"{error.format_message()}\n")
        raise SystemExit(error.exit_code) from None
    except click.ClickException as error:
        text = " ".join(error.format_message().split())
        sys.stderr.write(f"sos: {text}{_hint(error)}\n")
        raise SystemExit(error.exit_code) from None
    except StartRefused as error:
        sys.stderr.write(f"sos: {error}\n")
        raise SystemExit(error.exit_code) from None
    except BrokenPipeError:
        raise SystemExit(1) from None  # The reader closed the pipe, as `head` does.
    except SosError as error:
        sys.stderr.write(f"sos: {error}\n")
        raise SystemExit(1) from None
    except OSError as error:
        what = "the output cannot be written: " if error.filename is None else ""
        sys.stderr.write(f"sos: {what}{error.strerror if what else error}\n")
        raise SystemExit(1) from None
    except (click.Abort, KeyboardInterrupt):
        raise SystemExit(130) from None


def _hint(error: click.ClickException) -> str:
    if isinstance(error, click.UsageError) and error.ctx is not None:
        return f" (see `{error.ctx.command_path} --help`)"
    return ""

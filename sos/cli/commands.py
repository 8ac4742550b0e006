"""The subcommands of `sos`, and the mapping from errors to messages and exit codes."""

import os
from importlib import import_module
from typing import Final, NamedTuple

import click
from click.shell_completion import CompletionItem

from sos import __version__
from sos.base.errors import ConfigProblems, CredentialMissing, SosError, StartRefused
from sos.base.reporting.priorities import write_error
from sos.cli.completion.scripts import SCRIPTS
from sos.cli.verbs import Verbs, similar_word
from sos.host.imports import preload
from sos.host.terminal import use_utf8_output
lazy from sos.cli.completion.request import answer


class _Lazy(NamedTuple):
    """A command in a module of ``sos.cli``, with the first sentence of its help."""

    module: str
    attribute: str
    summary: str


_LAZY: Final = {
    "account": _Lazy("security.account", "account", "List and create accounts."),
    "backup": _Lazy("transfer.backup", "backup", "Create, list, verify and prune backups."),
    "bench": _Lazy(
        "trials.bench", "bench", "Measure the speed of any S3 endpoint, or compare several stores."
    ),
    "bucket": _Lazy(
        "buckets.bucket",
        "bucket",
        "Show, create, delete and configure the buckets of every account.",
    ),
    "cluster": _Lazy("operations.cluster", "cluster", "Manage what all nodes share."),
    "compact": _Lazy(
        "operations.compact",
        "compact",
        "Return the space of deleted small objects to the file system.",
    ),
    "completion": _Lazy(
        "usage", "completion", "Print the script that completes commands and names in a shell."
    ),
    "config": _Lazy("serve", "config", "Inspect a node's configuration."),
    "demo": _Lazy("trials.demo", "demo", "Run a whole cluster on this machine until Ctrl-C."),
    "disk": _Lazy("operations.disk", "disk", "List, add, drain and remove the disks of a node."),
    "doctor": _Lazy("operations.doctor", "doctor", "Say what is wrong, and what to do about it."),
    "encryption": _Lazy(
        "security.encryption", "encryption", "Encrypt new objects in every bucket by default."
    ),
    "group": _Lazy(
        "identity.group", "group", "Manage groups, whose policies apply to all their members."
    ),
    "helm": _Lazy("helm.commands", "helm", "Run the jobs of the Helm chart."),
    "help": _Lazy("usage", "show_help", "Show the help of a command, or a runbook."),
    "import": _Lazy(
        "transfer.importer",
        "import_buckets",
        "Copy buckets from an S3 store or from disk, with their versions and settings.",
    ),
    "issuer": _Lazy(
        "identity.issuer", "issuer", "Register OpenID Connect issuers, and set up single sign-on."
    ),
    "key": _Lazy("security.key", "key", "List, create, limit, rotate and delete access keys."),
    "lifecycle": _Lazy("buckets.lifecycle", "lifecycle", "Pause and resume lifecycle rules."),
    "master-key": _Lazy(
        "security.master_key", "master_key", "Show and rotate the key for encryption at rest."
    ),
    "member": _Lazy(
        "operations.member",
        "member",
        "List, add, remove, replace, move, promote or demote members.",
    ),
    "minio": _Lazy("minio.server", "minio", "Run a node with MinIO's command line and variables."),
    "mirror": _Lazy(
        "mirror.commands", "mirror", "Mirror another cluster's buckets, and fail over."
    ),
    "policy": _Lazy(
        "identity.policy",
        "policy",
        "Manage policies, and explain why a request is allowed or denied.",
    ),
    "prove": _Lazy("trials.prove", "prove", "Check the consistency guarantees of any S3 endpoint."),
    "recover": _Lazy(
        "offline.recover",
        "recover",
        "Continue with the surviving members after a majority is lost.",
    ),
    "rejoin": _Lazy(
        "offline.rejoin",
        "rejoin",
        "Rebuild a stopped node from its peers, or accept a moved directory.",
    ),
    "restore": _Lazy(
        "transfer.restore",
        "restore",
        "Restore a cluster, one bucket or missing blobs from a backup.",
    ),
    "role": _Lazy(
        "identity.role",
        "role",
        "Manage roles, which users and workloads assume for temporary credentials.",
    ),
    "scrub": _Lazy("operations.scrub", "scrub", "Show or start the verification of replicas."),
    "serve": _Lazy(
        "serve", "serve", "Run one node that keeps its data in DIR, which is the same as --data."
    ),
    "session": _Lazy(
        "identity.role", "session", "End sessions, or rotate the seal of temporary credentials."
    ),
    "snapshot": _Lazy(
        "buckets.snapshot", "snapshot", "Keep, compare and return to past states of a bucket."
    ),
    "status": _Lazy("operations.status", "status", "Show the cluster as one node sees it."),
    "task": _Lazy(
        "operations.task", "task", "List background work, and cancel a rollback or fork."
    ),
    "trace": _Lazy("trace.command", "trace", "Print the S3 requests of all nodes as they finish."),
    "user": _Lazy("identity.user", "user", "Manage users, their policies and their access keys."),
    "verify": _Lazy("offline.verify", "verify", "Check the directory of a stopped node."),
    "version": _Lazy("usage", "version", "Show the release of this program."),
    "watch": _Lazy(
        "buckets.watch", "watch", "Print the changes to a bucket's objects as they happen."
    ),
    "webhook": _Lazy(
        "buckets.webhook", "webhook", "Create, list and delete the targets of event notifications."
    ),
}
# The sections of `sos --help`.
_TASKS: Final = {
    "Run a node": ("serve", "demo", "minio", "config", "helm"),
    "Monitor": ("status", "doctor", "trace", "task", "scrub"),
    "Manage buckets": ("bucket", "snapshot", "lifecycle", "watch", "webhook"),
    "Control access": ("key", "user", "group", "policy", "role", "session", "issuer", "account"),
    "Encrypt": ("encryption", "master-key"),
    "Change the cluster": ("member", "disk", "cluster", "compact"),
    "Back up and migrate": ("backup", "restore", "mirror", "import"),
    "Repair a stopped node": ("verify", "rejoin", "recover"),
    "Test any S3 store": ("prove", "bench"),
    "Get help": ("help", "version", "completion"),
}
# The flags of `minio server`, and their equivalents in `sos serve`.
_MINIO_FLAGS: Final = {
    "--address": "--s3",
    "--console-address": "--admin",
    "--certs-dir": "--s3-tls-cert and --s3-tls-key",
    "--quiet": "--log-level warning",
    "--json": "--log-format json",
}


class _Commands(Verbs):
    """Imports a command's module on first use, so that `sos serve` and `sos --help` start fast."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted(_LAZY)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in self.commands and (lazy := _LAZY.get(cmd_name)):
            preload([module := f"sos.cli.{lazy.module}"])
            self.add_command(getattr(import_module(module), lazy.attribute), cmd_name)
        return super().get_command(ctx, cmd_name)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, self.list_commands(ctx)))
        for task, names in _TASKS.items():
            with formatter.section(task):
                formatter.write_dl([(name.ljust(width), self._summary(name)) for name in names])

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        names = [name for name in self.list_commands(ctx) if name.startswith(incomplete)]
        flags = click.Command.shell_complete(self, ctx, incomplete)
        return [*(CompletionItem(name, help=self._summary(name)) for name in names), *flags]

    def _summary(self, name: str) -> str:
        return _LAZY[name].summary


@click.group(cls=_Commands, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(__version__, prog_name="sos")
def sos() -> None:
    """A self-hosted S3 whose compare-and-swap you can trust.

    Start with `sos serve DIR`. After `export SOS_DATA=DIR`, the other commands find that node and
    its keys.
    """


def run() -> None:
    """Run the command line. An error gives one line on stderr and a nonzero exit code."""
    use_utf8_output()
    try:
        if (shell := os.environ.get("_SOS_COMPLETE", "")) in SCRIPTS:
            click.echo(answer(sos, shell), nl=False)
            raise SystemExit(0)
        if shell:  # Click would answer its own scripts, which do not quote what they insert.
            raise click.UsageError("the completion script is outdated: see `sos help completion`")
        # Click would expand wildcards and variables on Windows, even in keys and secrets.
        code = sos.main(standalone_mode=False, windows_expand_args=False, prog_name="sos")
        raise SystemExit(code if isinstance(code, int) else 0)
    except ConfigProblems as error:
        for problem in error.problems:
            write_error(f"sos: {problem}\n")
        raise SystemExit(error.exit_code) from None
    except click.exceptions.NoArgsIsHelpError as error:
        write_error(f"{error.format_message()}\n")
        raise SystemExit(error.exit_code) from None
    except click.ClickException as error:
        write_error(f"sos: {_describe_error(error)}\n")
        raise SystemExit(error.exit_code) from None
    except (StartRefused, CredentialMissing) as error:
        write_error(f"sos: {error}\n")
        raise SystemExit(error.exit_code) from None
    except BrokenPipeError:
        raise SystemExit(1) from None  # The reader closed the pipe, as `head` does.
    except SosError as error:
        write_error(f"sos: {error}\n")
        raise SystemExit(1) from None
    except OSError as error:
        what = "the output cannot be written: " if error.filename is None else ""
        write_error(f"sos: {what}{error.strerror if what else error}\n")
        raise SystemExit(1) from None
    except click.Abort, KeyboardInterrupt:
        raise SystemExit(130) from None


def _describe_error(error: click.ClickException) -> str:
    text = " ".join(error.format_message().split())
    if not isinstance(error, click.UsageError) or error.ctx is None:
        return text
    flag = error.option_name if isinstance(error, click.NoSuchOption) else ""
    if flag in _MINIO_FLAGS and error.ctx.command.name == "serve":
        text = f"{flag} is MinIO's flag: give {_MINIO_FLAGS[flag]}, or run `sos minio server`"
    own = [param.opts[0][2:] for param in error.ctx.command.params if param.opts[0][:2] == "--"]
    if word := similar_word(flag.removeprefix("--"), own):
        text = f"No such option {flag!r}. Did you mean '--{word}'?"
    return f"{text} (see `{error.ctx.command_path} --help`)"

"""`sos help`, `sos version` and `sos completion`."""

from __future__ import annotations

import json
from importlib.resources import files

import click
from click.shell_completion import get_completion_class

from sos import __version__


@click.command("help")
@click.argument("words", metavar="[COMMAND]...", nargs=-1)
@click.pass_context
def show_help(context: click.Context, words: tuple[str, ...]) -> None:
    """Show the help of a command, or a runbook."""
    runbooks = json.loads(files("sos").joinpath("console/static/runbooks.json").read_bytes())
    if runbook := runbooks.get(" ".join(words)):
        click.echo("\n\n".join([runbook["title"], *runbook["steps"]]).replace("**", ""))
        return
    context = context.find_root()
    for word in words:
        if not isinstance(context.command, click.Group):
            raise click.UsageError(f"`{context.command_path}` has no subcommands", context)
        name, command, _ = context.command.resolve_command(context, [word, "--help"])
        assert command is not None
        context = click.Context(command, context, info_name=name)
    click.echo(context.get_help())


@click.command()
def version() -> None:
    """Show the release of this program."""
    click.echo(f"sos, version {__version__}")


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(context: click.Context, shell: str) -> None:
    """Print the script that completes commands in a shell.

    For bash, add `eval "$(sos completion bash)"` to ~/.bashrc.

    For zsh, add `eval "$(sos completion zsh)"` to ~/.zshrc, after compinit.

    For fish, add `sos completion fish | source` to ~/.config/fish/config.fish.
    """
    script = get_completion_class(shell)
    assert script is not None
    click.echo(script(context.find_root().command, {}, "sos", "_SOS_COMPLETE").source())

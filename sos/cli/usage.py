"""`sos help`, `sos version` and `sos completion`."""

import json
from importlib.resources import files

import click

from sos import __version__
from sos.cli.completion.scripts import SCRIPTS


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
@click.argument("shell", type=click.Choice(list(SCRIPTS)))
def completion(shell: str) -> None:
    """Print the script that completes commands and names in a shell.

    For bash, add `eval "$(sos completion bash)"` to ~/.bashrc.

    For zsh, add `eval "$(sos completion zsh)"` to ~/.zshrc, after compinit.

    For fish, add `sos completion fish | source` to ~/.config/fish/config.fish.
    """
    click.echo(SCRIPTS[shell])

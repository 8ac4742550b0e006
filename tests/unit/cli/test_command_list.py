"""The list of commands in `sos --help`."""

import click
from click.testing import CliRunner

from sos.cli.commands import sos


def test_help_lists_each_command_with_the_first_sentence_of_its_own_help():
    listed = " ".join(CliRunner().invoke(sos, ["--help"], terminal_width=200).output.split())
    context = click.Context(sos)
    for name in sos.list_commands(context):
        assert f" {name} {sos.get_command(context, name).get_short_help_str(200)}" in listed

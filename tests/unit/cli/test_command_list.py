"""The list of commands: in the help, in suggestions, and in the manual's examples."""

import re
import shlex

import click
import pytest
from click.testing import CliRunner

from sos.cli.commands import run, sos
from sos.cli.node_options import NodeCommand, with_switch_values
from tests.support.cluster.command_cases import visible
from tests.support.manual import find_pages, read_blocks


def output(*words):
    return CliRunner().invoke(sos, words, terminal_width=200).output


def test_help_lists_each_command_once_with_the_first_sentence_of_its_own_help():
    listed = re.findall(r"^  ([a-z-]+)  +(.*)", output("--help").partition("Run a node:")[2], re.M)
    context = click.Context(sos)
    assert sorted(listed) == [
        (name, sos.get_command(context, name).get_short_help_str(200))
        for name in sos.list_commands(context)
    ]


@pytest.mark.parametrize("width", [30, 50, 80, 200])
def test_no_group_cuts_a_description(width):
    for path, group in visible():
        if not isinstance(group, click.Group):
            continue
        text = CliRunner().invoke(sos, [*path.split(), "--help"], terminal_width=width).output
        shown = "".join(text.split())
        for name in group.list_commands(click.Context(group)):
            summary = group.get_command(click.Context(group), name).get_short_help_str(1000)
            assert summary.endswith("."), (path, name)
            assert not summary.endswith("..."), (path, name)
            assert name + "".join(summary.split()) in shown, (path, name)


def test_help_lists_own_flags_before_the_connection_flags():
    shared = {"--admin", "--admin-ca", "--admin-token-file", "--data", "--endpoint", "--profile"}
    # These flags name the directory to fill, and the store that holds the backups.
    own = {"restore": {"--data", "--endpoint"}, "backup create": {"--endpoint"}}
    checked = 0
    for path, _ in visible():
        options = output(*path.split(), "--help").partition("\nOptions:")[2]
        flags = re.findall(r"^  (--(?!help)[\w-]+)", options, re.M)
        if "--admin-token-file" in flags and "--admin-ca" in flags:
            last = shared.intersection(flags) - own.get(path, set())
            assert set(flags[-len(last) :]) == last, path
            checked += 1
    assert checked > 140


def test_help_and_version_are_also_commands():
    assert output("version") == output("--version")
    assert output("help") == output("--help")
    assert output("help", "bucket", "quota") == output("bucket", "quota", "--help")


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("stauts", "'status'"),
        ("docter", "'doctor'"),
        ("buckets", "'bucket'"),
        ("keys", "'key'"),
        ("server", "'serve'"),
        ("bucket ls", "'list'"),
        ("status --jsno", "'--json'"),
        ("help stauts", "'status'"),
        ("help status now", "has no subcommands"),
        ("serve --address :9000", "give --s3, or run `sos minio server`"),
        ("serve --console-address=:9001", "give --admin"),
    ],
)
def test_a_mistake_gets_one_line_of_advice(line, advice, monkeypatch, capsys):
    monkeypatch.setattr("sys.argv", ["sos", *line.split()])
    with pytest.raises(SystemExit, match="2"):
        run()
    (message,) = capsys.readouterr().err.splitlines()
    assert advice in message


def test_every_example_of_the_manual_has_valid_commands_and_flags():
    """This also covers the examples that no test can run."""
    blocks = [block for page in find_pages("docs") for block in read_blocks(page) if block.is_shell]
    code = "".join(block.commands for block in blocks).replace("\\\n", "")
    lines = re.findall(r"^sos ([^|<>;&\n]*)", code, re.MULTILINE)
    assert len(lines) > 50
    for line in lines:
        command, words = sos, shlex.split(line, comments=True)
        try:
            while isinstance(command, click.Group):
                _, command, words = command.resolve_command(click.Context(command), words)
            if isinstance(command, NodeCommand):
                words = with_switch_values(words)
            _, extra, _ = command.make_parser(click.Context(command)).parse_args(words)
        except click.UsageError as error:
            pytest.fail(f"sos {line}: {error}")
        assert extra == [], line

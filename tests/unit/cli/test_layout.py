"""The lines and tables of `sos status`."""

import click
import pytest

from sos.cli.layout import Table, Text, lay_out, print_parts


def test_narrow_table_folds_cells_and_loses_no_text():
    table = Table("drive", "state", "")
    table.add_row("/mnt/a-very-long-path", "ok", "last checked at noon")
    table.add_row("/写真", "failed")

    assert click.unstyle(lay_out([table], 32)).splitlines() == [
        "drive        state",
        "/mnt/a-very  ok      last",
        "-long-path           checked at",
        "                     noon",
        "/写真        failed",
    ]


def test_control_characters_are_escaped(capsys):
    table = Table("name")
    table.add_row("a\x1b[2Jb")

    print_parts(Text("c\x1b[2J", plain_end="\rd"), table)

    assert capsys.readouterr().out == "c\\x1b[2J\\rd\nname\na\\x1b[2Jb\n"


@pytest.mark.parametrize(
    ("force", "refuse", "is_styled"), [("", "", False), ("1", "", True), ("1", "1", False)]
)
def test_pipe_gets_colors_only_on_request(monkeypatch, capsys, force, refuse, is_styled):
    monkeypatch.setenv("FORCE_COLOR", force)
    monkeypatch.setenv("NO_COLOR", refuse)

    print_parts(Text("healthy", "green"))

    assert ("\x1b[32m" in capsys.readouterr().out) == is_styled

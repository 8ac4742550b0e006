"""The help has one verb for each meaning, and every other word gets a hint."""

import re

import click
import pytest

from sos.cli.verbs import Verbs
from tests.support.cluster import shell
from tests.support.cluster.command_cases import visible
from tests.support.cluster.nodes import REPOSITORY

SYNONYMS = {"add", "remove", "revoke", "rm", "info", "status", "get", "ls", "update", "on", "off"}
# A node or a disk exists before it is added, and after it is removed.
EXCEPTIONS = {"status", "member add", "member remove", "disk add", "disk remove"}
REMOVED = {
    "bucket info": "show",
    "bucket changes status": "show",
    "encryption status": "show",
    "group add": "add-user",
    "group remove": "remove-user",
    "group put-policy": "set-policy",
    "issuer add": "create",
    "issuer remove": "delete",
    "issuer update": "set",
    "key revoke": "delete",
    "lifecycle status": "show",
    "master-key status": "show",
    "mirror add": "create",
    "mirror remove": "delete",
    "policy update": "set",
    "role update": "set",
    "role put-policy": "set-policy",
    "user key revoke": "delete",
    "user put-policy": "set-policy",
    "webhook add": "create",
    "webhook remove": "delete",
    "bucket history photos --off": "--disable",
    "bucket quota photos --clear": "--disable",
    "snapshot schedule photos --off": "--disable",
}


@pytest.mark.parametrize(("line", "word"), REMOVED.items())
def test_a_former_spelling_gets_a_hint(line, word):
    done = shell.run(line, default_port=0)
    assert (done.code, done.out) == (2, "")
    assert re.search(rf"Did you mean ('|`sos group ){word}['`]\?", done.err), done.err


def test_the_help_shows_no_synonym():
    commands = dict(visible())
    assert {path for path in commands if path.rpartition(" ")[2] in SYNONYMS} == EXCEPTIONS
    for path, command in commands.items():
        flags = {flag for each in command.params for flag in each.opts}
        assert not flags & {"--on", "--off", "--clear"}, path
        if isinstance(command, click.Group):
            assert isinstance(command, Verbs), path


def test_no_message_or_page_advises_a_former_spelling():
    spelling = re.compile(rf"sos (?:{'|'.join(REMOVED)})(?![\w-])")
    kinds = ("sos/**/*.py", "sos/**/*.js", "docs/guides/*.md", "docs/operating/*.md")
    files = [file for kind in kinds for file in REPOSITORY.glob(kind)]
    assert [(file, found) for file in files for found in spelling.findall(file.read_text())] == []


@pytest.mark.parametrize(
    ("guess", "hint"),
    [
        ("snapshot restore", "mean 'rollback'?"),
        ("user remove", "mean 'delete'?"),
        ("user key rm", "mean 'delete'?"),
        ("member delete", "mean 'remove'?"),
        ("mirror status", "mean 'list'?"),
        ("encryption off", "mean 'disable'?"),
        ("bucket versioning suspend", "mean 'disable'?"),
        ("bucket erasure photos off", "'enable', 'disable'"),
        ("bucket lifecycle", "mean 'expiry'?"),
        ("lifecycle set", "mean `sos bucket expiry set`?"),
        ("backup restore", "mean `sos restore`?"),
        ("mb s3://photos --region x", "mean `sos bucket create BUCKET`?"),
        ("du -h photos", "mean `sos bucket list`?"),
        ("cp --recursive . s3://photos", "`aws --endpoint-url URL s3 cp FILE s3://BUCKET/KEY`"),
        ("share download --expire 1h a/b", "s3 presign s3://BUCKET/KEY`"),
        ("cp --help", "s3 cp FILE"),
        ("help cp", "s3 cp FILE"),
        ("account rotate", "The commands are: create, list"),
    ],
)
def test_a_guess_gets_a_hint(guess, hint):
    done = shell.run(guess, default_port=0)
    assert done.code == 2
    assert hint in done.err


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("new --https", "https = true"),
        ("--https ./new", "https = true"),
        ("--https --data new", "https = true"),
        ("--https on new", "https = true"),
        ("--https false new", "https = false"),
        ("--https=false new", "https = false"),
        ("new --https flase", "expected true or false"),
    ],
)
def test_a_switch_needs_no_value(words, expected, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    done = shell.run(f"config check {words}", default_port=0)
    assert expected in done.out + done.err

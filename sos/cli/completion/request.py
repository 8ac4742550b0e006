"""Answers one press of Tab. ``scripts`` describes the request and the reply."""

import io
import os
import re
from collections.abc import Iterator
from contextlib import redirect_stderr, suppress
from functools import partial
from typing import Final

import click
from click.shell_completion import CompletionItem, ShellComplete

from sos.base.names.bucket_names import is_s3_url
from sos.cli import STARTED_S
from sos.cli.completion.kinds import Names, NamesRequest
from sos.cli.completion.words import quote_for_bash, split_line
from sos.cli.options import ConnectionOption
from sos.host.imports import preload
from sos.host.process.silent_call import call_silently
lazy from sos.cli.completion.listings import list_names

# Counted from the start of the program. Commands, flags and paths have no such limit.
NAMES_S_MAX: Final = 1.0
_OF_BUCKETS: Final = (Names.BUCKETS, Names.BUCKETS_TO_ADOPT, Names.MIRRORS)
_FLAG_WITH_VALUE: Final = re.compile(r"--[a-z-]+=")


def answer(root: click.Command, shell: str) -> bytes:
    """Return the reply to the request in the environment."""
    # A credential_process that runs `sos` must not inherit the request.
    _, before, after, replaced = (
        os.environ.pop(f"_SOS_{name}", "") for name in ("COMPLETE", "BEFORE", "AFTER", "REPLACED")
    )
    split = partial(split_line, variables=os.environ, is_fish=shell == "fish")
    (*finished, current), quote = split(before)
    following = split(f"{before}_{after}").words[len(finished) + 1 :]  # _ fills an empty word.
    flag = match[0] if (match := _FLAG_WITH_VALUE.match(current)) else ""
    with redirect_stderr(io.StringIO()):  # Some arguments warn while they are parsed.
        items = list(_items(root, finished[1:], flag, current.removeprefix(flag), following))
    kept = split(before.removesuffix(replaced))
    lines = []
    for item in items:
        value = item.value
        if shell == "bash" and item.type == "plain":
            value = quote_for_bash((flag + value).removeprefix(kept.words[-1]), kept.quote)
        elif shell == "fish" and item.type == "plain" and value.startswith("~") and not quote:
            continue  # fish would insert the tilde unquoted, and then expand it.
        description = " ".join((item.help or "").split())
        with suppress(UnicodeEncodeError):  # The shell's locale lacks a character of the name.
            lines.append(os.fsencode(f"{item.type}\t{value}\t{description}\n"))
    return b"".join(lines)


def _items(
    root: click.Command, finished: list[str], flag: str, typed: str, following: list[str]
) -> Iterator[CompletionItem[str]]:
    """Yield the completions of ``typed``, which follows ``flag`` in the word --flag=value."""
    completer = ShellComplete(root, {}, "sos", "_SOS_COMPLETE")
    for item in completer.get_completions(list(finished), flag + typed):
        if not isinstance(item, NamesRequest):
            yield item
            continue
        words = [*finished, flag + typed, *filter(None, following)]
        listing = call_silently(partial(_list_names, item, words), STARTED_S + NAMES_S_MAX)
        is_url = item.names in _OF_BUCKETS and is_s3_url(typed)
        scheme = typed[: len("s3://")] if is_url else ""
        # The command would take a name such as --force for a flag.
        allows_dash = isinstance(item.parameter, click.Option) or "--" in finished
        for name in listing.decode().splitlines():
            if (scheme + name).startswith(typed) and (allows_dash or not name.startswith("-")):
                yield CompletionItem(scheme + name)


def _list_names(request: NamesRequest, words: list[str]) -> bytes:
    """Return one name on each line. This runs in a child process, where any error means none."""
    preload(["sos.cli.completion.listings"])
    with _parse(request.context, words) as context:
        names = set(list_names(request.names, context))
    return "\n".join(sorted(filter(str.isprintable, names))).encode()


def _parse(unfinished: click.Context, words: list[str]) -> click.Context:
    """Parse the whole line, including the words after the cursor.

    Raises: UsageError, if a flag that chooses the cluster may have been lost. Click drops an
    invalid value of an unfinished line, and every word after an unknown flag.
    """
    command = unfinished.command
    path = unfinished.command_path.split()[1:]
    arguments = words[len(path) :]
    unfinished.find_root().invoked_subcommand = path[0]
    strict = click.Context(command, unfinished.parent, **command.context_settings)
    given, _, _ = command.make_parser(strict).parse_args(list(arguments))
    context = command.make_context(
        unfinished.info_name, arguments, unfinished.parent, resilient_parsing=True
    )
    for option in command.params:
        if isinstance(option, ConnectionOption) and option.name in given:
            option.process_value(context, given[option.name])
    return context

"""`sos cluster`: changes what all nodes of a cluster share."""

import json
import os
import secrets
import time
from collections.abc import Iterator
from typing import Final

import click

from sos.admin.client import AdminRefused, AdminUnreachable, for_terminal
from sos.admin.endpoint import AdminEndpoint
from sos.admin.operations.declaration import NoArguments
from sos.admin.operations.encryption import ROTATE_CLUSTER_KEY, NewClusterKey
from sos.admin.operations.members import ACCEPT_CLOCK, RAISE_LEVEL, ClockAcceptance, ClockDecision
from sos.base.text.durations import describe_duration
from sos.cli.confirmation import confirm, require_terminal
from sos.cli.credentials import data_option
from sos.cli.operations.cluster_settings import set_setting, show
from sos.cli.options import UserPath, fail
from sos.cli.quantities import Timespan
from sos.cli.replies import ask, print_reply
from sos.cli.target.flags import admin_option
from sos.cli.verbs import Verbs
from sos.config.cluster_key import check_new_key
from sos.config.secret_files import read_secret_file
from sos.host.filesystem import files

_POLL_S: Final = 0.3
_NO_CHANGE: Final = (
    "the cluster already had this key, so this command changed nothing; to rotate the key again, "
    "name a file that does not exist"
)
_DOWNTIME_QUESTION: Final = (
    "Confirm downtime, which can end compliance locks? Answer yes only if the clock was right "
    "before each such jump, and the store was off or paused for all of it."
)
_PHASES: Final = {
    "trust": "1/3 members learn to trust the new key",
    "use": "2/3 members switch to the new key",
    "done": "3/3 members refuse the old key",
}


@click.group(cls=Verbs)
def cluster() -> None:
    """Manage what all nodes share."""


cluster.add_command(set_setting)
cluster.add_command(show)


@cluster.command("raise-level", short_help="Finish an upgrade, which rules out a downgrade.")
@admin_option
@data_option
@click.option("--yes", is_flag=True, help="Do not ask.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def raise_level(admin: AdminEndpoint, data: str | None, yes: bool, as_json: bool) -> None:
    """Raise the cluster to the feature level of its release, once every member is upgraded.

    Older releases can then no longer open the data. Without this command, the level rises once
    every member has run the release for seven days.
    """
    if not yes:
        require_terminal("raising the level rules out a downgrade")
        confirm("Raise the feature level, and rule out a downgrade?", is_required=True)
    levels, document = ask(admin, data, RAISE_LEVEL, NoArguments())
    if as_json:
        click.echo(json.dumps(document, indent=2))
    elif levels.level == levels.previous:
        click.echo(f"the cluster already had feature level {levels.level}")
    else:
        click.echo(f"raised the feature level from {levels.previous} to {levels.level}")


@cluster.command("accept-clock", short_help="Declare that the clock is right after a jump.")
@admin_option
@data_option
@click.option(
    "--confirm-downtime", "downtime", metavar="ID", multiple=True,
    help="Confirm that the store was really off or paused during this doubted jump. Repeatable.",
)  # fmt: skip
@click.option("--dry-run", is_flag=True, help="Only show the jumps, and what would become due.")
@click.option("--yes", is_flag=True, help="Do not ask. This alone confirms no downtime.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def accept_clock(
    admin: AdminEndpoint,
    data: str | None,
    downtime: tuple[str, ...],
    dry_run: bool,
    yes: bool,
    as_json: bool,
) -> None:
    """Declare that the clocks of the nodes are right, although they have jumped.

    After a jump, lifecycle rules, history and object locks keep to the store's trusted time. This
    command shows what would become due, and sets the trusted time to the clock. Check the clocks
    first. If the store was created with a clock that was far behind, turn on NTP instead.

    If the clock may have been behind before a jump, the jump stays doubted, and earlier locks end
    late. Once you confirm that it was downtime, they end on their date.
    """
    if not (yes or dry_run):
        require_terminal("accepting a wrong clock lets objects and locks expire early")
        plan, _ = ask(admin, data, ACCEPT_CLOCK, ClockDecision(downtime, dry_run=True))
        click.echo("\n".join(_clock_lines(plan)))
        confirm("Accept the clock, and let all that is due by it expire?", is_required=True)
        shown = tuple(jump.id for jump in plan.jumps if jump.due is not None)
        downtime = shown if shown and click.confirm(_DOWNTIME_QUESTION) else ()
    reply, document = ask(admin, data, ACCEPT_CLOCK, ClockDecision(downtime, dry_run))
    print_reply(document, as_json, *_clock_lines(reply, () if dry_run else downtime))


def _clock_lines(reply: ClockAcceptance, confirmed: tuple[str, ...] = ()) -> Iterator[str]:
    direction = "forward" if reply.moved_s > 0 else "back"
    move = f"{direction} by {describe_duration(abs(reply.moved_s), units_max=2)}"
    if reply.moved_s and reply.due is not None:
        yield f"accepting the clock moves the trusted time {move}"
        yield f"  due to end or expire then: {reply.due.describe()}"
    elif reply.moved_s:
        yield f"accepted the clock: the trusted time moved {move}"
    elif not confirmed:
        yield "nothing changed: no jump of the cluster's clock was waiting"
    yield from (f"confirmed jump {name} as downtime" for name in confirmed)
    for jump in reply.jumps:
        yield f"doubted jump {jump.id}: {jump.describe()}"
        if not jump.is_confirmable:
            yield "  this stays: the clock had stepped back, or the feature level was below 22"
        elif jump.due is None:
            yield f"  if it was downtime, add --confirm-downtime {jump.id}"
        else:
            yield f"  also due if you confirm it as downtime: {jump.due.describe()}"
    if reply.is_partial:
        yield "the store is too large to count at once, so more than this may become due"


@cluster.command("rotate-key", short_help="Change the cluster key without downtime.")
@admin_option
@data_option
@click.option(
    "--new-key-file", metavar="FILE", type=UserPath(readable=False), required=True,
    help="The file with the new key. If it does not exist, it is created with a random key.",
)  # fmt: skip
@click.option(
    "--timeout", "timeout_s", metavar="SECONDS", type=Timespan(0), default=60,
    show_default=True, help="How long to wait for the rotation to end.",
)  # fmt: skip
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def rotate_key(
    admin: AdminEndpoint, data: str | None, new_key_file: str, timeout_s: float, as_json: bool
) -> None:
    """Change the cluster key without downtime.

    Every member must be running, and the cluster must require TLS. If the command is interrupted,
    run it again with the same file. Afterwards, put the new key into each node's settings.
    """
    body = NewClusterKey(_new_key(new_key_file))
    progress = _follow(admin, data, body, timeout_s)
    if as_json:
        click.echo(json.dumps(progress, indent=2))
    else:
        click.echo(
            f"the cluster uses the key in {new_key_file}, and refuses the old key. Put the new key "
            "into SOS_CLUSTER_KEY or the --cluster-key-file of every node; no restart is needed now"
        )


def _follow(
    admin: AdminEndpoint, data: str | None, body: NewClusterKey, timeout_s: float
) -> object:
    """Repeat the request until the rotation is done. Once it has begun, errors are retried."""
    deadline_s = time.monotonic() + timeout_s
    phase = None
    while True:
        try:
            progress, document = ask(admin, data, ROTATE_CLUSTER_KEY, body)
        except (AdminUnreachable, AdminRefused) as error:
            if phase is None:
                raise
            obstacle = str(error)
        else:
            if phase is None and progress.state == "done":
                click.echo(_NO_CHANGE, err=True)
            elif progress.phase != phase:
                phase = progress.phase
                click.echo(_PHASES[phase], err=True)
            if progress.state == "done":
                return document
            obstacle = for_terminal(f"it waits for {', '.join(progress.waiting_for) or 'a leader'}")
        if time.monotonic() >= deadline_s:
            fail(
                f"the rotation has not ended: {obstacle}. It continues when all members are "
                "running; run this command again with the same key file"
            )
        time.sleep(_POLL_S)


def _new_key(path: str) -> str:
    try:
        if not os.path.lexists(path):
            _create_key_file(path)
            click.echo(f"wrote a new key to {path}", err=True)
        return check_new_key(read_secret_file(path).strip())
    except OSError as error:
        fail(f"--new-key-file {path}: cannot be created: {error.strerror}", 2)
    except ValueError as error:
        fail(f"--new-key-file {path}: {error}", 2)


def _create_key_file(path: str) -> None:
    """Write a random key durably, so that the cluster never has a key that the operator lacks."""
    with open(path, "x", newline="", opener=files.open_file) as file:
        file.write(f"{secrets.token_hex(32)}\n")
        file.flush()
        files.sync(file.fileno())
    files.sync_path(os.path.dirname(os.path.abspath(path)))

"""`sos scrub`: shows each member's scrub, or with `--now` runs a full-speed pass on all members."""

import json
import time
from collections import Counter
from collections.abc import Collection
from contextlib import suppress
from typing import Final

import click
from rich.console import Console
from rich.table import Table

from sos.admin.client import (
    RESPONSE_S_MAX,
    AdminRefused,
    AdminUnreachable,
    attempt,
    check_own_key,
    decode,
    for_terminal,
    perform,
    request_json,
)
from sos.admin.operations.public import SCRUB_PATH
from sos.admin.operations.scrub import DAMAGED_OBJECTS, START_SCRUB, StartScrub
from sos.base.reporting.scrub_figures import ScrubReply, ScrubRow
from sos.base.text.advice import OTHER_REPLICAS_ADVICE
from sos.base.text.durations import approximate_duration
from sos.base.text.times import format_time
from sos.base.text.units import format_bytes
from sos.cli.credentials import (
    data_option,
    has_root_secret,
    own_signer,
    signing_profile,
    signing_secret,
)
from sos.cli.live_display import LiveLine
from sos.cli.options import CommandFailed, fail
from sos.cli.replies import ask, checked
from sos.cli.target.flags import admin_option
from sos.net.address import Address

POLL_INTERVAL_S: Final = 0.25
# The command stops waiting for a member that has not reported for this long. Members report every
# 2 s, and a gateway restarts within a second.
SILENT_S_MAX: Final = 15.0
UNREACHABLE_S_MAX: Final = 20.0  # enough for the contacted node to restart
_LEADERLESS_S_MAX: Final = 20.0
QUIET_S: Final = 5.0  # after this long without a report, a member is shown as not answering
RESEND_AFTER_S: Final = 5.0  # a member without the scrub after this long has missed the request
_MIB: Final = 1024 * 1024
_OTHERS_CONTINUE: Final = (
    "the passes of the other nodes go on: `sos scrub --admin HOST:PORT` of one of them shows the "
    "result"
)
_NAMES_ADVICE: Final = (
    "to see which objects are damaged, give --data DIR of a node, or set SOS_ROOT_SECRET_KEY"
)


@click.command(short_help="Show or start the verification of replicas.")
@admin_option
@data_option
@click.option(
    "--now", is_flag=True, help="Read every replica of every node now. Needs an administrator."
)
@click.option("--json", "as_json", is_flag=True, help="Print a JSON object.")
def scrub(admin: Address, data: str | None, now: bool, as_json: bool) -> None:
    """Show the progress of the scrub, which verifies every replica, or run a scrub now.

    The contacted node forwards --now to every member that it can reach. With --now, the exit code
    is 1 if damage could not be repaired or a member could not be scrubbed. Listing the damaged
    objects requires an administrator's key.
    """
    console = Console(width=None if Console().is_terminal else 140, stderr=as_json)
    if not now:
        rows = _fetch(admin)["nodes"]
        if not rows:
            fail(f"the node at {admin} does not belong to a cluster yet")
        _add_object_names(rows, admin, data)
        if as_json:
            click.echo(json.dumps({"nodes": rows}, indent=2))
        else:
            _show(console, rows)
            for row in rows:
                if row.get("last_unreadable"):
                    console.print(_unreadable(row), soft_wrap=True, markup=False)
        return
    secret = signing_secret(data)
    scrub_id = _start(admin, secret)
    rows = follow_scrub(console, admin, scrub_id, secret)
    _add_object_names(rows, admin, data)
    problems = scrub_problems(rows, scrub_id)
    if as_json:
        click.echo(json.dumps({"nodes": rows, "problems": problems}, indent=2))
    else:
        _show(console, rows)
        for problem in problems:
            console.print(for_terminal(problem), soft_wrap=True, markup=False)
    if problems:
        raise SystemExit(1)


def scrub_reachable(admin: Address, secret: str) -> list[str]:
    """Run a scrub, and return the names of the reachable members that left some file unread."""
    request = _start(admin, secret)
    unread = []
    for row in follow_scrub(Console(stderr=True), admin, request, secret):
        is_down = row["age_s"] is None or row["age_s"] > SILENT_S_MAX
        has_finished = _has_request(row, request) and row.get("is_done") and not row.get("error")
        if not is_down and (not has_finished or row.get("last_unreadable")):
            unread.append(row["name"])
    return unread


def _start(admin: Address, secret: str) -> str:
    """Start a scrub and return its id. Authentication needs a leader, so wait for an election."""
    deadline_s = time.monotonic() + _LEADERLESS_S_MAX
    while True:
        response = attempt(admin, secret, START_SCRUB, StartScrub())
        if response.status == 200:
            return decode(response.body, START_SCRUB.reply).request
        check_own_key(response, admin, secret)
        if (
            response.status != 503
            or response.field("needs_person")
            or time.monotonic() > deadline_s
        ):
            fail(response.describe(admin))
        time.sleep(POLL_INTERVAL_S)


def _fetch(admin: Address, timeout_s: float = RESPONSE_S_MAX) -> ScrubReply:
    return checked(
        request_json(admin, "GET", SCRUB_PATH, has="nodes", timeout_s=timeout_s), ScrubReply
    )


def _add_object_names(rows: list[ScrubRow], admin: Address, data: str | None) -> None:
    """Add ``damaged_objects`` to each row, or print why the names are not available."""
    objects = {}
    if any(row.get("damaged_blobs") for row in rows):
        profile = signing_profile(data)
        if not (has_root_secret(data) or own_signer() or (profile and not profile.needs_program())):
            click.echo(_NAMES_ADVICE, err=True)
            return
        try:
            objects = ask(admin, data, DAMAGED_OBJECTS, {}).reply
        except (AdminRefused, AdminUnreachable, CommandFailed) as error:  # the rest is still useful
            click.echo(for_terminal(f"damaged objects could not be asked for: {error}"), err=True)
            return
    for row in rows:
        row["damaged_objects"] = objects.get(row["name"], [])


def follow_scrub(console: Console, admin: Address, request: str, secret: str) -> list[ScrubRow]:
    """Poll until each member has finished its pass or gone silent, and return its last report."""
    tracker = _Tracker(request)
    timeout_s = QUIET_S  # short at first, so that the progress line soon shows a silent node
    with LiveLine(console) as line:
        while True:
            try:
                status = _fetch(admin, timeout_s)
                cause = f"the node at {admin} has not come back to its cluster"
            except AdminUnreachable as error:
                status = {"nodes": []}
                cause = str(error)
                timeout_s = RESPONSE_S_MAX  # the node may only be busy
            tracker.update(status["nodes"])
            if tracker.is_node_lost():
                fail(f"{cause}; this scrub is not known to be complete; {_OTHERS_CONTINUE}")
            if missed := tracker.missed_request():
                _resend(console, missed, admin, request, secret)
                tracker.mark_resent(missed)
                continue
            waiting = tracker.unfinished()
            if status["nodes"] and not waiting:
                return tracker.last_rows(taken_out=status.get("taken_out", ()))
            line.show("; ".join(map(describe_progress, waiting)) or f"{cause}; asking again")
            time.sleep(POLL_INTERVAL_S)


class _Tracker:
    """Tracks the members' passes for one scrub, as the contacted node reports them."""

    def __init__(self, request: str) -> None:
        self._request = request
        self._rows: list[ScrubRow] = []  # from the latest response
        self._last: dict[str, ScrubRow] = {}  # by incarnation
        self._resent_to: set[str] = set()
        self._answered_at = time.monotonic()
        self._grace_started_at = self._answered_at  # members get time to report after this

    def update(self, rows: list[ScrubRow]) -> None:
        """Record a response. No rows means that the node is restarting and has lost all reports."""
        self._rows = rows
        if rows:
            self._answered_at = time.monotonic()
        else:
            self._grace_started_at = time.monotonic()
        names = {row["name"] for row in self._last.values()}
        for row in self._rows:
            # Skip a silent incarnation of a known name. It may be long gone, because a contacted
            # node that lost its disk starts from the cluster's first member list.
            if row["age_s"] is not None or row["name"] not in names:
                self._last[_incarnation(row)] = row

    def is_node_lost(self) -> bool:
        """Whether the contacted node has been unavailable for longer than a restart takes."""
        return not self._rows and time.monotonic() - self._answered_at > UNREACHABLE_S_MAX

    def missed_request(self) -> list[ScrubRow]:
        """Return the members that are reporting but do not know this scrub.

        Each gets the request again only once, because the scrub may be what makes it restart.
        """
        if time.monotonic() - self._grace_started_at <= RESEND_AFTER_S:
            return []
        rows = [row for row in self._rows if _incarnation(row) not in self._resent_to]
        return [row for row in rows if not _is_quiet(row) and not _has_request(row, self._request)]

    def mark_resent(self, rows: list[ScrubRow]) -> None:
        self._resent_to.update(map(_incarnation, rows))
        self._grace_started_at = time.monotonic()

    def unfinished(self) -> list[ScrubRow]:
        return [row for row in self._rows if not self._is_settled(row)]

    def _is_settled(self, row: ScrubRow) -> bool:
        """Whether the member has finished this scrub, or no further report can be expected."""
        knows = _has_request(row, self._request)
        silent_s = row["age_s"]
        if knows and row.get("is_done"):
            return True
        if time.monotonic() - self._grace_started_at < SILENT_S_MAX:
            return False
        return silent_s is None or silent_s > SILENT_S_MAX or not knows

    def last_rows(self, *, taken_out: Collection[str]) -> list[ScrubRow]:
        """Return the last report of every incarnation, except those that an operator removed.

        This includes former members: a node whose catalog the pass found corrupt leaves the member
        list while it rebuilds. Its next incarnation has a separate row, because that one may have
        scrubbed before it held any data.
        """
        return [row for node, row in self._last.items() if node not in taken_out]


def _incarnation(row: ScrubRow) -> str:
    return str(row.get("node", row["name"]))


def _is_quiet(row: ScrubRow) -> bool:
    return row["age_s"] is None or bool(row["age_s"] > QUIET_S)


def _resend(
    console: Console, rows: list[ScrubRow], admin: Address, request: str, secret: str
) -> None:
    """Send the scrub request again. Members that already have it do not start over."""
    for row in rows:
        text = (
            f"{row['name']} does not know of this scrub, probably because it restarted: it is "
            "asked to start from the beginning"
        )
        console.print(for_terminal(text), soft_wrap=True, markup=False)
    with suppress(AdminRefused, AdminUnreachable):  # These members are reported as not scrubbed.
        perform(admin, secret, START_SCRUB, StartScrub(request))


def _has_request(row: ScrubRow, request: str) -> bool:
    """Whether the member's latest pass belongs to this scrub or to a later one."""
    return request in row.get("requests", ())


def describe_progress(row: ScrubRow) -> str:
    """Describe one member's progress for the progress line."""
    done = row.get("bytes_done", 0)
    total = row.get("bytes_total", 0)
    if _is_quiet(row):
        return f"{row['name']} does not answer"
    if row.get("running") != "now":
        return f"{row['name']} begins"
    share = f"{100 * done / total:.0f} %" if total else "0 %"
    rate = row.get("bytes_s")
    speed = f" at {rate / _MIB:.0f} MiB/s" if rate else ""
    if row.get("reads") == "catalog":
        return f"{row['name']} reads its catalog"
    if row.get("reads") == "nothing":
        left = row.get("unrepaired", 0)
        return f"{row['name']} waits for repairs: {left}" if left else f"{row['name']} has read all"
    return f"{row['name']} {share}{speed}, {row.get('found', 0)} bad"


def scrub_problems(rows: list[ScrubRow], request: str) -> list[str]:
    """Return one line for each problem that needs an operator."""
    problems = []
    objects: dict[str, None] = {}
    for row in rows:
        name = row["name"]
        if not _has_request(row, request) or not row.get("is_done"):
            problems.append(
                f"{name}: not scrubbed: it was not reached, or it stopped during the pass, as it "
                "does for a corrupt catalog: run `sos status` there, and retry once it is in sync"
            )
        elif row.get("error"):
            problems.append(f"{name}: not scrubbed to the end: {row['error']}")
        elif row.get("unrepaired", 0) > row.get("damaged_blobs", 0):
            problems.append(f"{name}: {row['unrepaired']} corrupt replicas are not repaired yet")
        if row.get("last_unreadable"):
            problems.append(_unreadable(row))
        objects |= dict.fromkeys(row.get("damaged_objects", ()))
    count = max((row.get("damaged_blobs", 0) for row in rows), default=0)
    if count:
        problems.append(
            f"{count} blobs are damaged on all members; {OTHER_REPLICAS_ADVICE}. "
            "Wait while `sos scrub` shows their number falling. "
            "Otherwise, unless a GET still succeeds, write these objects again or delete them "
            "(if there are many, only `scrub.object.damaged` in a node's log lists all of them): "
            + (", ".join(objects) or "not known yet")
        )
        if any(" (in the " in name for name in objects):
            problems.append(
                "an object in snapshots or in history is an earlier state of its key: restore it "
                "and do not delete the key; those snapshots may hold the only copy of other "
                "objects (`scrub.history.damaged` lists all)"
            )
    return list(dict.fromkeys(problems))  # two incarnations may have the same problem


def _unreadable(row: ScrubRow) -> str:
    return (
        f"{row['name']}: {row['last_unreadable']} replicas could not be read: "
        "`scrub.replica.unreadable` in its log says why; usually the files belong to another user"
    )


def _show(console: Console, rows: list[ScrubRow]) -> None:
    table = Table(box=None, pad_edge=False)
    columns = "member", "scrub", "last full pass", "read", "rate", "time left"
    for column in (*columns, "found", "repaired", "unrepaired", "damaged"):
        table.add_column(column)
    counts = Counter(row["name"] for row in rows)
    for row in rows:
        member = row["name"] if counts[row["name"]] == 1 else _incarnation(row)
        if row["age_s"] is None or "running" not in row:
            table.add_row(member, "no report yet")
            continue
        rate = row["bytes_s"] or row["last_bytes_s"]
        eta = row["eta_s"]
        last = row["last_pass_ms"]
        table.add_row(
            member,
            row["running"] if row["age_s"] < SILENT_S_MAX else "not reachable",
            "none yet" if last is None else format_time(last),
            _bytes_read(row),
            "" if rate is None else f"{rate / _MIB:.0f} MiB/s",
            "" if eta is None else approximate_duration(eta),
            *map(str, (row["found"], row["repaired"], row["unrepaired"], row["damaged_blobs"])),
        )
    console.print(table)
    blobs = {name for row in rows for name in row.get("damaged", ())}
    objects = {name for row in rows for name in row.get("damaged_objects", ())}
    for what, names in (("blobs", sorted(blobs)), ("objects", sorted(objects))):
        if names:
            text = f"{what} damaged on all members: {', '.join(names)}"
            console.print(for_terminal(text), soft_wrap=True, markup=False)


def _bytes_read(row: ScrubRow) -> str:
    if row["running"] != "resting":
        return f"{format_bytes(row['bytes_done'])} of {format_bytes(row['bytes_total'])}"
    return format_bytes(row["last_bytes"]) if row["last_bytes_s"] else ""

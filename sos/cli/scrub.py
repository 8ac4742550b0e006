"""`sos scrub`: how the re-reading of all replicas goes; with `--now` one pass on every node, as fast as disks give."""

from __future__ import annotations

import json
import time
from collections import Counter
from collections.abc import Collection
from datetime import UTC, datetime
from typing import Any, Final

import click
from rich.console import Console
from rich.table import Table

from sos.admin.client import (
    ANSWER_S_MAX,
    AdminRefused,
    AdminUnreachable,
    ask,
    ask_document,
    for_terminal,
)
from sos.base.errors import OTHER_COPIES_ADVICE
from sos.cli.credentials import data_option, has_root_secret, root_secret
from sos.cli.options import admin_option, fail
from sos.cli.progress import LiveLine
from sos.config.loader import Address

_ASK_S: Final = 0.25
_SILENT_S_MAX: Final = 15.0  # nodes tell every 2 s; a gateway that restarts takes a second
_AWAY_S_MAX: Final = 20.0  # the asked node answers again within this if it only restarts
_LEADERLESS_S_MAX: Final = 20.0
_QUIET_S: Final = 5.0
_BEGIN_S: Final = 5.0  # who is heard, and does not know the request by then, has missed it
_MIB: Final = 1024 * 1024
_OTHERS_GO_ON: Final = "the passes of the other nodes go on: `sos scrub --admin HOST:PORT` of one of them shows how they end"
_NOT_NAMED: Final = (
    "to see which objects are damaged, give --data DIR of a node, or set SOS_ROOT_SECRET_KEY"
)


@click.command(short_help="Show or start the re-reading of replicas.")
@admin_option
@data_option
@click.option(
    "--now", is_flag=True, help="read every replica of every node now; needs the root secret key"
)
@click.option("--json", "as_json", is_flag=True, help="one JSON object")
def scrub(admin: Address, data: str | None, now: bool, as_json: bool) -> None:
    """Show how the nodes re-read their replicas, or have them do it now.

    The whole cluster: the node that is asked passes it on to every member that it reaches. Exit code 1 after --now when
    damage was found that could not be repaired, or a node could not be scrubbed. Damaged objects are named only with
    the root secret key.
    """
    console = Console(width=None if Console().is_terminal else 140, stderr=as_json)
    if not now:
        rows = _ask(admin)["nodes"]
        if not rows:
            fail(f"the node at {admin} does not belong to a cluster yet")
        _name_objects(rows, admin, data)
        if as_json:
            click.echo(json.dumps({"nodes": rows}, indent=2))
        else:
            _show(console, rows)
            for row in rows:
                if row.get("last_unreadable"):
                    console.print(_unreadable(row), soft_wrap=True, markup=False)
        return
    secret = root_secret(data)
    begun = _begin(admin, secret)
    rows = _follow(console, admin, begun["request"], secret)
    _name_objects(rows, admin, data)
    problems = _problems(rows, begun["request"])
    if as_json:
        click.echo(json.dumps({"nodes": rows, "problems": problems}, indent=2))
    else:
        _show(console, rows)
        for problem in problems:
            console.print(for_terminal(problem), soft_wrap=True, markup=False)
    if problems:
        raise SystemExit(1)


def _begin(admin: Address, secret: str) -> dict[str, Any]:
    """Start the scrub. The node needs a leader to check the secret, so wait for an election."""
    deadline_s = time.monotonic() + _LEADERLESS_S_MAX
    while True:
        answer = ask(admin, "POST", "/scrub", body={}, root_secret_key=secret)
        if answer.status == 200:
            return dict(answer.body)
        if answer.status != 503 or answer.field("needs_person") or time.monotonic() > deadline_s:
            fail(f"the node at {admin} answered {answer.status}: {answer.words}")
        time.sleep(_ASK_S)


def _ask(admin: Address, timeout_s: float = ANSWER_S_MAX) -> dict[str, Any]:
    return ask_document(admin, "GET", "/scrub", has="nodes", timeout_s=timeout_s)


def _name_objects(rows: list[dict[str, Any]], admin: Address, data: str | None) -> None:
    """Add ``damaged_objects`` to each row, or say why not."""
    objects = {}
    if any(row.get("damaged_blobs") for row in rows):
        if not has_root_secret(data):
            click.echo(_NOT_NAMED, err=True)
            return
        try:
            objects = ask_document(admin, "GET", "/damaged", root_secret_key=root_secret(data))
        except (AdminRefused, AdminUnreachable) as error:  # all else is known, and worth showing
            click.echo(for_terminal(f"damaged objects could not be asked for: {error}"), err=True)
            return
    for row in rows:
        row["damaged_objects"] = objects.get(row["name"], [])


def _follow(console: Console, admin: Address, request: str, secret: str) -> list[dict[str, Any]]:
    """Until every node ended its pass, or is silent for too long; the last row of each."""
    heard = _Heard(request)
    timeout_s = _QUIET_S  # the line says soon that it is silent
    with LiveLine(console) as line:
        while True:
            try:
                told = _ask(admin, timeout_s)
                away = f"the node at {admin} has not come back to its cluster"
            except AdminUnreachable as error:
                told, away = {"nodes": []}, str(error)
                timeout_s = ANSWER_S_MAX  # it may only be busy
            heard.take(told["nodes"])
            if heard.is_given_up():
                fail(f"{away}; this scrub is not known to be complete; {_OTHERS_GO_ON}")
            if missed := heard.to_remind():
                heard.reminded(missed, _remind(console, missed, admin, request, secret))
                continue
            waiting = heard.waiting()
            if told["nodes"] and not waiting:
                return heard.last_rows(taken_out=told.get("taken_out", ()))
            line.show("; ".join(map(_at, waiting)) or f"{away}; asking again")
            time.sleep(_ASK_S)


class _Heard:
    """What the asked node has told of the passes for one request."""

    def __init__(self, request: str) -> None:
        self._request = request
        self._rows: list[dict[str, Any]] = []  # of the newest answer
        self._last: dict[str, dict[str, Any]] = {}  # by incarnation
        self._reminded: set[str] = set()
        self._later: set[str] = set()  # requests that were begun in the place of a reminder
        self._answered_at = time.monotonic()
        self._begun_at = self._answered_at  # from then on members have time to be heard

    def take(self, rows: list[dict[str, Any]]) -> None:
        """No rows: the asked node starts again, and has to hear of the others anew."""
        self._rows = [self._with_request(row) for row in rows]
        if rows:
            self._answered_at = time.monotonic()
        else:
            self._begun_at = time.monotonic()
        names = {row["name"] for row in self._last.values()}
        for row in self._rows:
            # A silent namesake is no news: an asked node that lost its disk begins with the first list.
            if row["age_s"] is not None or row["name"] not in names:
                self._last[_who(row)] = row

    def _with_request(self, row: dict[str, Any]) -> dict[str, Any]:
        """The pass for a later request serves this one as well."""
        if any(_knows(row, later) for later in self._later):
            return row | {"requests": [self._request, *row.get("requests", ())]}
        return row

    def is_given_up(self) -> bool:
        """Whether the asked node is away for longer than a restart takes."""
        return not self._rows and time.monotonic() - self._answered_at > _AWAY_S_MAX

    def to_remind(self) -> list[dict[str, Any]]:
        """Who is heard and has missed the request. Each once: the scrub may be what ends it."""
        if time.monotonic() - self._begun_at <= _BEGIN_S:
            return []
        rows = [row for row in self._rows if _who(row) not in self._reminded]
        return [row for row in rows if not _is_quiet(row) and not _knows(row, self._request)]

    def reminded(self, rows: list[dict[str, Any]], passed_on: str) -> None:
        self._later |= {passed_on} - {self._request}
        self._reminded.update(map(_who, rows))
        self._begun_at = time.monotonic()

    def waiting(self) -> list[dict[str, Any]]:
        return [row for row in self._rows if not self._is_settled(row)]

    def _is_settled(self, row: dict[str, Any]) -> bool:
        """Its pass of this request ended, or nothing more is to be heard of it."""
        knows, silent_s = _knows(row, self._request), row["age_s"]
        if knows and row.get("is_done"):
            return True
        if time.monotonic() - self._begun_at < _SILENT_S_MAX:
            return False
        return silent_s is None or silent_s > _SILENT_S_MAX or not knows

    def last_rows(self, *, taken_out: Collection[str]) -> list[dict[str, Any]]:
        """Also of one that is no member by now: so it goes, for a while, with one whose catalog the pass found damaged.

        Its next incarnation has a row of its own: that may have read before it held anything.
        Not of one that a person took out; an older release does not tell those.
        """
        return [row for who, row in self._last.items() if who not in taken_out]


def _who(row: dict[str, Any]) -> str:
    return str(row.get("node", row["name"]))


def _is_quiet(row: dict[str, Any]) -> bool:
    return row["age_s"] is None or bool(row["age_s"] > _QUIET_S)


def _remind(
    console: Console, rows: list[dict[str, Any]], admin: Address, request: str, secret: str
) -> str:
    """Pass the request on again; who knows it does not read again.

    Returns: the request that was passed on. A node of an older release may begin a new one, for all.
    """
    for row in rows:
        text = f"{row['name']} does not know of this scrub, as after a restart: it is asked to read from the beginning"
        console.print(for_terminal(text), soft_wrap=True, markup=False)
    try:
        told = ask_document(
            admin, "POST", "/scrub", body={"request": request}, root_secret_key=secret
        )
    except (AdminRefused, AdminUnreachable):  # then they end as not scrubbed
        return request
    return str(told["request"])


def _knows(row: dict[str, Any], request: str) -> bool:
    """Whether its newest pass is of this request, or of a later one. An older release tells only the former."""
    return request in (row.get("request"), *row.get("requests", ()))


def _at(row: dict[str, Any]) -> str:
    done, total = row.get("bytes_done", 0), row.get("bytes_total", 0)
    if _is_quiet(row):
        return f"{row['name']} does not answer"
    if row.get("running") != "now":
        return f"{row['name']} begins"
    share = f"{100 * done / total:.0f} %" if total else "0 %"
    rate = row.get("bytes_s")
    pace = f" at {rate / _MIB:.0f} MiB/s" if rate else ""
    if row.get("reads") == "catalog":
        return f"{row['name']} reads its catalog"
    if row.get("reads") == "nothing":
        left = row.get("unrepaired", 0)
        return f"{row['name']} waits for repairs: {left}" if left else f"{row['name']} has read all"
    return f"{row['name']} {share}{pace}, {row.get('found', 0)} bad"


def _problems(rows: list[dict[str, Any]], request: str) -> list[str]:
    """One line each for what needs a person."""
    problems = []
    objects: dict[str, None] = {}
    for row in rows:
        name = row["name"]
        if not _knows(row, request) or not row.get("is_done"):
            problems.append(
                f"{name}: not scrubbed: not reached, or it stopped in the middle, as it does for a "
                "damaged catalog: see `sos status` there, and ask again once it is in sync"
            )
        elif row.get("error"):
            problems.append(f"{name}: not scrubbed to the end: {row['error']}")
        elif row.get("unrepaired", 0) > row.get("damaged_blobs", 0):
            problems.append(f"{name}: {row['unrepaired']} bad replicas are not made again yet")
        if row.get("last_unreadable"):
            problems.append(_unreadable(row))
        objects |= dict.fromkeys(row.get("damaged_objects", ()))
    count = max((row.get("damaged_blobs", 0) for row in rows), default=0)
    if count:
        problems.append(
            f"{count} blobs are damaged on all members; {OTHER_COPIES_ADVICE}. "
            "Wait while `sos scrub` shows their number falling. "
            "Else, unless a GET still answers, write these objects again, or delete them (of many, only "
            "`scrub.object.damaged` in a node's log names all): "
            + (", ".join(objects) or "not known yet")
        )
    return list(dict.fromkeys(problems))  # two incarnations may have the same


def _unreadable(row: dict[str, Any]) -> str:
    return (
        f"{row['name']}: {row['last_unreadable']} replicas could not be read: "
        "`scrub.replica.unreadable` in its log says why; mostly they belong to another user"
    )


def _show(console: Console, rows: list[dict[str, Any]]) -> None:
    table = Table(box=None, pad_edge=False)
    columns = "member", "scrub", "last full pass", "read", "rate", "eta"
    for column in (*columns, "found", "repaired", "unrepaired", "damaged"):
        table.add_column(column)
    counts = Counter(row["name"] for row in rows)
    for row in rows:
        member = row["name"] if counts[row["name"]] == 1 else _who(row)
        if row["age_s"] is None or "running" not in row:
            table.add_row(member, "not heard of")
            continue
        rate, eta, last = row["bytes_s"] or row["last_bytes_s"], row["eta_s"], row["last_pass_ms"]
        table.add_row(
            member,
            row["running"] if row["age_s"] < _SILENT_S_MAX else "not reachable",
            "none yet" if last is None else f"{datetime.fromtimestamp(last / 1000, UTC):%F %T}Z",
            _read(row),
            "" if rate is None else f"{rate / _MIB:.0f} MiB/s",
            "" if eta is None else f"{eta:.0f} s",
            *(str(row[name]) for name in ("found", "repaired", "unrepaired", "damaged_blobs")),
        )
    console.print(table)
    for field, what in (("damaged", "blobs"), ("damaged_objects", "objects")):
        names = sorted({name for row in rows for name in row.get(field, ())})
        if names:
            text = f"{what} damaged on all members: {', '.join(names)}"
            console.print(for_terminal(text), soft_wrap=True, markup=False)


def _read(row: dict[str, Any]) -> str:
    if row["running"] != "resting":
        return f"{row['bytes_done'] / _MIB:.0f} of {row['bytes_total'] / _MIB:.0f} MiB"
    return f"{row['last_bytes'] / _MIB:.0f} MiB" if row["last_bytes_s"] else ""

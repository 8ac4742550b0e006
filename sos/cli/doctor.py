"""`sos doctor`: what is wrong with a cluster, and what to do about it."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from enum import Enum
from typing import Any

import click
from rich.console import Console

from sos import __version__
from sos.admin.authentication import ROOT_REVOKED_WORDS
from sos.admin.client import AdminUnreachable, WaitsForRoom
from sos.base.errors import NO_WRITES_WORDS
from sos.base.limits import DISK_RESERVE_BYTES
from sos.cli.options import admin_option
from sos.cli.status import copy_of, fetch
from sos.cluster.recovery.quarantine import KEPT_WORDS
from sos.config.loader import Address

_SLOW_SYNC_MS = 100.0  # a leader this slow hands over, if another one is clearly faster
# Of the disk: below it a person should plan, long before the reserve refuses writes.
_ROOM_SHARE_MIN = 0.1

# How the reasons begin why a link is down (``raft/transport/dialer``, ``raft/transport/node_transport``) that say no more than that it is.
_AWAY = ("not reachable", "it does not answer", "silent for", "connection lost", "the other side")


_REMOVED = "this node was removed"
_TWO_CLUSTERS = (
    "it serves all the same. If that lasts, there are two clusters, and each takes writes that the other never gets: removed "
    "nodes run from backups, or after a `sos recover`. Do not run the command of the line: stop the side that is to give up what "
    "it has, move its directories away, and start its nodes empty, with `--join` to the other"
)

_KEPT = (
    "start the other members: nothing else is to be done once they serve. If all of them serve and are in sync, "
    "and this node still waits after a minute, they went on without it: `sos rejoin DIR --force` here. Only if those that can run "
    "are no majority of all members (of two, the other one never is): stop all, and run "
    "`sos recover DIR --only NAME,...` here, then what it prints on each of the others that are left"
)


class Severity(Enum):
    """``BROKEN``: requests fail now. ``AT_RISK``: the next failure may hurt. ``NOTE``: good to know."""

    BROKEN = "broken"
    AT_RISK = "at risk"
    NOTE = "note"


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """One thing that is wrong, in words of an operator."""

    severity: Severity
    what: str
    do: str


@click.command(short_help="Say what is wrong, and what to do about it.")
@admin_option
@click.option("--json", "as_json", is_flag=True, help="one JSON list")
def doctor(admin: Address, as_json: bool) -> None:
    """Say what is wrong and what to do; exit code 1 if anything is broken or at risk."""
    try:
        findings = diagnose(fetch(admin))
    except WaitsForRoom as error:
        do = (
            "free space on that file system, or enlarge it (and mount it, if it is not): the node then starts by itself, and "
            "nothing is lost; give --admin HOST:PORT of another node to see the rest of the cluster"
        )
        findings = [Finding(severity=Severity.BROKEN, what=str(error), do=do)]
    except AdminUnreachable as error:
        do = (
            "is the node running there? Look at its log; give --admin HOST:PORT of another node to see the rest "
            "of the cluster"
        )
        findings = [Finding(severity=Severity.BROKEN, what=str(error), do=do)]
    if as_json:
        rows = [asdict(found) | {"severity": found.severity.value} for found in findings]
        click.echo(json.dumps(rows, indent=2))
    else:
        _show(findings)
    if any(found.severity is not Severity.NOTE for found in findings):
        raise SystemExit(1)


def _show(findings: list[Finding]) -> None:
    console = Console(width=None if Console().is_terminal else 140)
    if not findings:
        console.print("nothing is wrong: every member is reachable and in sync", markup=False)
    for found in findings:
        console.print(f"{found.severity.value}: {found.what}", markup=False, soft_wrap=True)
        console.print(f"    {found.do}", markup=False, soft_wrap=True)


def diagnose(status: dict[str, Any]) -> list[Finding]:
    """What the JSON of /status tells, the worst first. Pure."""
    if not status.get("is_member", True):
        return [_waits(status)]
    removed = [warning for warning in status.get("warnings", []) if _REMOVED in warning]
    if removed:  # without a leader it ends in a moment, and knows nothing of the others any more
        ends = "run the command of the line when it has ended, if it is to come back"
        do = _TWO_CLUSTERS if status["ready"] else ends
        return [Finding(severity=Severity.BROKEN, what=removed[0], do=do)]
    found = [*_cluster(status), *_members(status), *_copies(status), *_versions(status)]
    found += _settings(status)
    if all(finding.severity is Severity.NOTE for finding in found):
        found += _unknown_yet(status)
    order = list(Severity)
    return sorted(found, key=lambda finding: order.index(finding.severity))


def _waits(status: dict[str, Any]) -> Finding:
    """All that a node knows which no cluster counts yet: it hears neither a leader nor the members' states."""
    name = status["node"].partition("@")[0]
    return Finding(
        severity=Severity.AT_RISK,
        what=f"{name} is no member yet: it waits to be admitted, and cannot tell how the cluster is",
        do=f"ask a member (`sos doctor --admin HOST:PORT`); if it does not admit {name} by itself: "
        f"`sos member add {name}=HOST:PORT` there",
    )


def _cluster(status: dict[str, Any]) -> Iterator[Finding]:
    if status["cluster_id"] is None:
        waiting = "; ".join(status.get("waiting", [])) or "no reason is known yet"
        if status.get("is_damaged"):
            name = status["node"].partition("@")[0]
            yield Finding(severity=Severity.BROKEN, what=f"{name}: {waiting}", do=_KEPT)
            return
        yield Finding(
            severity=Severity.BROKEN,
            what=f"the cluster is not formed: {waiting}",
            do="start what the line names; all nodes of a seed list need the same list and the same cluster key",
        )
        return
    impossible = status.get("quorum_impossible")
    full = ", ".join(row["name"] for row in status["members"] if row.get("disk_full"))
    make_room = (
        f"first make room on {full}, for a full disk is enough for that; else: " if full else ""
    )
    if impossible:
        yield Finding(
            severity=Severity.BROKEN,
            what=f"no majority is possible without: {', '.join(impossible)}",
            do=_without_majority(impossible, status),
        )
    elif status["leader"] is None:
        yield Finding(
            severity=Severity.BROKEN,
            what="there is no leader",
            do=f"{make_room}it takes about a second to elect one; if it stays, the nodes do not reach each other's node "
            "ports: look at their logs for transport.dial.failed",
        )
    elif not status["ready"]:
        yield Finding(
            severity=Severity.BROKEN,
            what=f"{status['node']} does not serve requests, although the cluster has a leader",
            do=f"{make_room}it is starting, catching up, or its gateway died: look at its log; clients can use another node",
        )
    for warning in status.get("warnings", []):
        if not _is_told_of_member(warning, status):
            yield _of_warning(warning)


def _of_warning(warning: str) -> Finding:
    if ROOT_REVOKED_WORDS in warning:
        do = "run `sos key rotate-root --data DIR` on a node, or give it the cluster key"
        return Finding(severity=Severity.AT_RISK, what=warning, do=do)
    if KEPT_WORDS in warning:
        do = "delete it when nobody needs it any more"
        return Finding(severity=Severity.NOTE, what=warning, do=do)
    if NO_WRITES_WORDS in warning:
        do = "unless another line names a cause: restart that node, and report it with its log"
        return Finding(severity=Severity.BROKEN, what=warning, do=do)
    do = "correct what the line names; if it tells of work under way, wait"
    return Finding(severity=Severity.AT_RISK, what=warning, do=do)


def _is_told_of_member(warning: str, status: dict[str, Any]) -> bool:
    """Whether ``_members`` tells it, with what to do. Who is away is also dialed where the seed list has its name."""
    where, _, why = warning.partition(": ")
    away = tuple(f"{row['name']} at " for row in status["members"] if not row["reachable"])
    empty = tuple(f"{name} runs, but its directory is" for name in status.get("without_data", {}))
    return (where.startswith(away) and why.startswith(_AWAY)) or warning.startswith(empty)


def _without_majority(impossible: list[str], status: dict[str, Any]) -> str:
    """Only those who are away can be started: an empty or damaged one that runs waits for the others.

    An empty one may only lack its disk, which nobody mounted: after a recover its old directory would be worth nothing.
    """
    running = {
        name: how for name, how in status.get("without_data", {}).items() if name in impossible
    }
    away = [name for name in impossible if name not in running]
    if not running:
        return (
            "if they run, this node is cut off and they may well serve: see `sos doctor` there, and open the way between the node "
            "ports. Else start these nodes again, with their data directories; only if their disks are lost for good: "
            "stop the survivors (a damaged directory counts as one), run `sos recover DIR --only NAME,...` with all of them on "
            "one, and what it prints on each of the others"
        )
    lacking = ", ".join(f"{name} (its directory is {how})" for name, how in running.items())
    empty = [name for name, how in running.items() if how == "empty"]
    ways = [f"start {', '.join(away)} with their data directories"] if away else []
    if empty:
        ways.append(
            f"look for what {', '.join(empty)} had: is the disk mounted, the path right? Stop it, and start it with its old "
            "directory"
        )
    start = "; ".join([*ways, "only if that cannot be: "]) if ways else ""
    usable = [row["name"] for row in status["members"] if row["name"] not in impossible]
    damaged = [name for name, how in running.items() if how == "damaged"]
    usable = sorted([*usable, *damaged])
    first = (damaged or usable)[0]
    rest = ", and what it prints on each of the others" if len(usable) > 1 else ""
    return (
        f"no majority is left to heal those that run without their data, {lacking}: {start}stop all, then `sos recover DIR "
        f"--only {','.join(usable)}` on {first}{rest}; it says what is left of a damaged "
        "directory, and what may be lost"
    )


def _members(status: dict[str, Any]) -> Iterator[Finding]:
    rows = status["members"]
    voters = sum(bool(row["voter"]) for row in rows)
    for row in rows:
        name = row["name"]
        if not row["reachable"]:
            spare = (voters - 1) // 2 - sum(
                not one["reachable"] or _lacks_room(one) for one in rows
            )
            rest = "no further node may fail" if spare <= 0 else f"{spare} more may fail"
            how = "runs without its data" if _without_data(row, status) else "is not reachable"
            yield Finding(
                severity=Severity.AT_RISK,
                what=f"{name} at {row['address']} {how} ({rest})",
                do=_bring_back(row, status),
            )
        elif row.get("leaving") and status["ready"] and _is_needed_for_blobs(row, rows):
            yield Finding(
                severity=Severity.BROKEN,
                what=f"{name} is leaving, and too few of the others take a blob: new objects above 16 KiB get 503",
                do=f"mend those; or take the removal back, and repeat it later: `sos member add {name}={row['address']}`",
            )
        elif row.get("leaving"):
            yield Finding(
                severity=Severity.AT_RISK,
                what=f"{name} is leaving",
                do=f"`sos member remove {name}` shows what that waits for; stop no node meanwhile",
            )
        elif not row["in_sync"] and status["leader"] is not None:  # only a leader knows
            yield Finding(
                severity=Severity.AT_RISK,
                what=_behind(row),
                do=f"{_until_in_sync(row)}; stop no other node meanwhile",
            )
        yield from _disk(row, own=status)
    missed = ", ".join(status.get("may_come_back", []))
    start = (
        f"start {missed} again, if it went down while it healed: it is admitted by itself; if it is gone for good, or "
        "`sos recover` left it out, "
    )
    if voters == len(rows) == 2 and all(row["reachable"] for row in rows):
        yield Finding(
            severity=Severity.AT_RISK,
            what="there are two members: when either fails, nothing is read or written any more",
            do=f"{start if missed else ''}add a third one: `sos member add NAME=HOST:PORT`",
        )
    elif missed:
        yield Finding(
            severity=Severity.NOTE,
            what=f"{missed} is in no list, and there are {voters} members",
            do=f"{start}add another one: `sos member add NAME=HOST:PORT`",
        )


def _is_needed_for_blobs(leaving: dict[str, Any], rows: list[dict[str, Any]]) -> bool:
    """A member that is leaving counts for the size of the write quorum, and for no new blob (``MemberList.blob_quorum``)."""
    staying = [row for row in rows if row["voter"] and row is not leaving]
    able = sum(bool(row["reachable"]) and not _lacks_room(row) for row in staying)
    majority = (len(staying) + 1) // 2 + 1
    return able < min(majority, len(staying))


def _without_data(row: dict[str, Any], status: dict[str, Any]) -> str | None:
    """What the directory of a member is, if it runs without its data. A namesake at another address does not stand for it."""
    addresses = {one["address"] for one in status["members"] if one["name"] == row["name"]}
    how: str | None = status.get("without_data", {}).get(row["name"])
    return how if addresses == {row["address"]} else None


def _bring_back(row: dict[str, Any], status: dict[str, Any]) -> str:
    name = row["name"]
    how = _without_data(row, status)
    if how is not None and row.get("leaving"):
        return f"it is leaving, and nobody heals it: `sos member remove {name}` says what that waits for"
    if how is not None and status["ready"]:
        return (
            f"it runs, and its directory is {how}: unless a warning about {name} asks for something, wait while the "
            "others heal it; stop none of them meanwhile"
        )
    if how is not None:
        return f"it runs, and waits for a majority of the others, for its directory is {how}"
    start = "if it ended by itself, the last `error` in its log says why, and docs/operations.md, by its exit code, what to do; else start it again with its data directory"
    if status.get("quorum_impossible"):
        return f"{start}, never with an empty one: no majority is left to heal it"
    replace = f"`sos member replace {name} NEW=HOST:PORT`"
    voters = [one for one in status["members"] if one["voter"]]
    if sum(one["reachable"] and not one.get("disk_full") for one in voters) <= len(voters) // 2:
        return f"{start}, never with an empty one: too many of the others are full to heal it, or to replace it"
    if status.get("unreachable_blobs") == 0:
        # The copies of the others count until somebody reads them, and may have rotted.
        return (
            f"{start}; if it does not start, `sos rejoin DIR` there keeps its blobs; only if its disk is lost: an empty "
            f"directory heals by itself; if the machine is gone for good: {replace}"
        )
    return (
        f"{start}, never with an empty one: it may have the only copies of some blobs; if it does not start, "
        f"`sos rejoin DIR` there keeps them; if its disk is lost for good: {replace}, which says what is lost with it"
    )


def _lacks_room(row: dict[str, Any]) -> bool:
    return bool(row.get("disk_low") or row.get("disk_full"))


def _until_in_sync(row: dict[str, Any]) -> str:
    """A copy that meets the reserve is removed again: a disk that is too small may never be low."""
    if _lacks_room(row):
        return "it gets no copies before its disk has room"
    if (row.get("catalog_copy") or {}).get("last_error"):
        return f"it tries again; unless the copy now goes on, mend what the line or the log of {row['name']} names"
    owed, free = row.get("bytes_owed"), row.get("free_bytes")
    if not owed or free is None or owed + DISK_RESERVE_BYTES <= free:
        return "wait"
    return (
        f"it has {owed / 1e6:.0f} MB to get and {free / 1e6:.0f} MB free, its reserve among them: if the copies "
        "do not go on, free space on its disk, or enlarge that"
    )


def _behind(row: dict[str, Any]) -> str:
    if copy := copy_of(row):
        return f"{row['name']} is not in sync: {copy}"
    owed, eta = row["blobs_owed"], row["eta_s"]
    rest = "" if eta is None else f", about {eta:.0f} s"
    if now := row.get("resync"):
        return f"{row['name']} is not in sync: it has got {now['blobs_done']} of about {now['blobs_total']} replicas{rest}"
    if owed is None:
        return f"{row['name']} is not in sync: what it lacks is not compared yet"
    return f"{row['name']} is not in sync: {owed} replicas to get{rest}"


def _disk(row: dict[str, Any], *, own: dict[str, Any]) -> Iterator[Finding]:
    if row.get("disk_old"):
        yield Finding(
            severity=Severity.AT_RISK,
            what=f"{row['name']} runs on an older state of its disk, and a member that knows it does not talk to it",
            do="it comes back as an empty member by itself once the others can do without it: stop none of them until then",
        )
    sync_ms = row.get("sync_ms")
    if sync_ms is not None and sync_ms >= _SLOW_SYNC_MS:
        yield Finding(
            severity=Severity.AT_RISK,
            what=f"{row['name']} has a slow disk: {sync_ms:.0f} ms a sync; its own clients wait for it",
            do="find out what else uses that disk, or replace it; send clients to other nodes meanwhile",
        )
    if not row["voter"] and _lacks_room(row):
        yield Finding(
            severity=Severity.AT_RISK,
            what=f"{row['name']} is no member yet, and its disk is nearly full",
            do="free space on that file system, or enlarge it. If its own files from before a `sos recover` take the room, deleting "
            'objects does not help: docs/operations.md, "A lost majority", says when it may be emptied',
        )
        return
    if row.get("disk_full"):
        yield Finding(
            severity=Severity.BROKEN,
            what=f"{row['name']} has no room left: it takes no log entries until there is space",
            do="free space on that file system by hand, or enlarge it, then it goes on by itself: deletes do not reach it; "
            'if all there is its own: docs/operations.md, "Disks"',
        )
        return
    if row.get("disk_low"):
        yield Finding(
            severity=Severity.BROKEN,
            what=f"{row['name']} is below its disk reserve: it refuses new writes, and so does every node unless a majority has room; "
            "deletes and reads go on",
            do="delete objects or enlarge the disk; writes come back by themselves (while many objects up to 16 KiB stay, "
            'deleting some makes room only for such: docs/operations.md, "Disks")',
        )
        return
    is_own = own["node"].partition("@")[0] == row["name"]
    disk = own.get("disk") or {}
    if (
        is_own
        and disk.get("total_bytes")
        and disk["free_bytes"] < _ROOM_SHARE_MIN * disk["total_bytes"]
    ):
        yield Finding(
            severity=Severity.NOTE,
            what=f"{row['name']} has {disk['free_bytes'] / 1e9:.1f} GB free of {disk['total_bytes'] / 1e9:.1f} GB",
            do="plan for more room before the reserve is reached",
        )


def _copies(status: dict[str, Any]) -> Iterator[Finding]:
    unreachable, at_risk = status.get("unreachable_blobs") or 0, status.get("blobs_at_risk") or 0
    # Blobs that are damaged everywhere are among both: a warning tells of those, and neither a start nor a resync mends them.
    are_all_here = all(row["reachable"] for row in status["members"])
    lost = unreachable if are_all_here else min(unreachable, status.get("damaged_blobs") or 0)
    at_risk -= lost
    if lost and not status.get("damaged_blobs"):  # the leader knows before this node's scrub does
        yield Finding(
            severity=Severity.AT_RISK,
            what=f"{lost} blobs have no good copy on any member, as the leader counted last",
            do="ask again in a few seconds; `sos scrub` lists them",
        )
    if away := unreachable - lost:
        yield Finding(
            severity=Severity.BROKEN,
            what=f"{away} blobs have no reachable copy: their objects answer 503",
            do="start the nodes that hold them",
        )
    if at_risk > 0:
        full = [r["name"] for r in status["members"] if not r["in_sync"] and _lacks_room(r)]
        first = f"make room on {', '.join(full)}, then wait" if full else "wait"
        yield Finding(
            severity=Severity.AT_RISK,
            what=f"{at_risk} blobs have fewer copies than a write quorum",
            do=f"{first} for the resync; stop no node meanwhile",
        )


def _unknown_yet(status: dict[str, Any]) -> Iterator[Finding]:
    """Members are in sync before they have tried each other's ports, and before the leader has counted what nobody has."""
    ways = [
        f"{row['name']} reaches {', '.join(row['untried'])}"
        for row in status["members"]
        if row.get("untried")
    ]
    if ways:
        yield Finding(
            severity=Severity.AT_RISK,
            what=f"it is not known yet whether {'; '.join(ways)}",
            do="ask again in a few seconds",
        )
    owed = [row["blobs_owed"] for row in status["members"]]
    if status.get("unreachable_blobs") is None and all(owed):
        yield Finding(
            severity=Severity.AT_RISK,
            what="every member lacks some blobs, and it is not counted yet whether any has no good copy at all",
            do="ask again in a few seconds",
        )


def _differences(by_member: dict[str, str]) -> str:
    """What each member has; empty if all have the same."""
    if len(set(by_member.values())) < 2:
        return ""
    return ", ".join(f"{name} {text or 'none'}" for name, text in sorted(by_member.items()))


def _versions(status: dict[str, Any]) -> Iterator[Finding]:
    versions = {row["name"]: row["version"] for row in status["members"] if row.get("version")}
    if listed := _differences(versions):
        yield Finding(
            severity=Severity.NOTE,
            what=f"the members run different versions: {listed}",
            do="finish the rolling upgrade: one node at a time, waiting for in_sync",
        )
    if status.get("version") and _release(status["version"]) > _release(__version__):
        yield Finding(
            severity=Severity.NOTE,
            what=f"this command is of version {__version__}, the node of {status['version']}",
            do="use the node's version of the command",
        )


def _settings(status: dict[str, Any]) -> Iterator[Finding]:
    """Only a note: they are changed node by node, and a script waits for exit code 0 in between."""
    by_flag: dict[str, dict[str, str]] = {}
    for row in status["members"]:
        for flag, text in (row.get("settings") or {}).items():
            by_flag.setdefault(flag, {})[row["name"]] = text
    for flag, texts in by_flag.items():
        if listed := _differences(texts):
            yield Finding(
                severity=Severity.NOTE,
                what=f"the members differ in {flag}: {listed}",
                do="start all with the same, one node at a time; until then the same request is answered differently",
            )


def _release(version: str) -> tuple[int, ...]:
    return tuple(int(part) for part in re.findall(r"\d+", version))

"""Manages this cluster's mirrors through the Raft log, for `sos mirror`.

This module imports aiohttp, so the core loads it on first use.
"""

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from copy import replace
from functools import partial
from typing import Final, cast

import msgspec

from sos.admin.operations.mirrors import Connection, MirrorReply, MirrorRow, Preview
from sos.admin.stores.catalog import OperatorCatalog
from sos.admin.stores.mirror_plans import merge_former_denies, plan_for, promotion_warnings
from sos.base.crypto.key_wrapping import WrappedKey
from sos.base.errors import Conflict, NotFound, Unavailable
from sos.base.names.bucket_names import is_bucket_name
from sos.base.names.kms_key import KmsKey
from sos.base.timing.clock import Clock
from sos.catalog.rules.mirror.reads import mirrors
from sos.catalog.schema.mirroring.mirror_tables import MIRRORS
from sos.catalog.schema.mirroring.mirrors import (
    MIRRORS_MAX,
    AddMirror,
    ChangeMirror,
    EndMirror,
    Handover,
    MirrorAccess,
    MirrorRecord,
    MirrorSource,
    ReportMirror,
)
from sos.catalog.schema.results import Rejection
from sos.catalog.store.reading.views import View
from sos.cluster.local_member import LocalMember
from sos.cluster.monitors.mirrors import mirror_status
from sos.cluster.monitors.remote_mirrors import remote_mirrors
from sos.mirror.client import MirrorError, OlderSource, SourceClient, mirror_name, operator_client
from sos.mirror.present_rights import Fetched, fetch_rights, rights_age_s
from sos.mirror.skipped import discovered_state, refusal_of, skipped_buckets
from sos.net.trust import context_trusting
from sos.service.mirror.messages import Buckets
from sos.service.mirror.source import cluster_name, has_objects
from sos.shared.mirrors import ALL_BUCKETS

_CHECK_S_MAX: Final = 10.0  # Below the time for which a command waits for its response.
_RELEASE_S_MAX: Final = 3.0
_PROPOSALS_MAX: Final = 100  # In flight.
_NO_SOURCE: Final = MirrorSource(url="", access_key="", secret=WrappedKey("", b""))
_URL_ADVICE: Final = "check the S3 port, http:// or https://, and for a private authority --ca-file"
_TRANSIENT: Final = (Rejection.BUCKET_SWITCHING, Rejection.ROUND_OUTDATED)
_REASONS: Final = {
    Rejection.MIRROR_EXISTS: "the mirror exists: `sos mirror set` changes its source",
    Rejection.MIRRORS_TOO_MANY: f"a cluster has at most {MIRRORS_MAX:,} mirrors",
    Rejection.NO_SUCH_MIRROR: "another request has ended the mirror",
    Rejection.MASTER_KEY_NOT_IN_USE: "the master key was rotated meanwhile: try again",
    Rejection.BUCKET_SWITCHING: "a round or a rollback is being applied: try again",
    Rejection.MIRROR_INCOMPLETE: (
        "the first copy is incomplete, so there is nothing to promote: `sos mirror delete` ends it"
    ),
}


class Mirrors:
    """Methods take a bucket or ``ALL_BUCKETS``, and return the document of their route.

    One mirror's refusal does not hold up the others, so with ``ALL_BUCKETS`` it is only listed in
    ``refused``. Raises: Refusal, Unavailable, OutcomeUnknown.
    """

    def __init__(self, member: LocalMember, kms_key: KmsKey, clock: Clock) -> None:
        self._kms_key = kms_key
        self._master_keys = member.master_keys
        self._catalog = OperatorCatalog(member)
        self._store = member.store
        self._clock = clock

    async def describe(self, name: str) -> MirrorReply:
        with await self._catalog.view() as view:
            rows = [self._row(view, mirror) for mirror in _select(view, name)]
            buckets = view.buckets() if name == ALL_BUCKETS else ()
            remote = remote_mirrors(view, buckets, self._clock.wall_ms())
        return {"mirrors": rows, "mirrored_by": msgspec.to_builtins(remote)}

    async def add(
        self,
        name: str,
        change: Connection,
        *,
        adopts: bool,
        is_forced: bool,
        authorize: Callable[[list[str]], Awaitable[None]],
    ) -> MirrorReply:
        source = self._changed(_NO_SOURCE, change)
        offered = await self._check(name, source)
        with await self._catalog.view() as view:
            names = offered.names_for(cluster_name(view)) if name == ALL_BUCKETS else [name]
            valid = filter(is_bucket_name, names[: MIRRORS_MAX + 1])
            new = [bucket for bucket in valid if view.get(MIRRORS, bucket) is None]
            if adopts and not is_forced:
                _check_direction([bucket for bucket in new if has_objects(view, bucket)], offered)
            existing = [bucket for bucket in new if view.bucket(bucket) is not None]
        await authorize(new)
        if existing and not adopts:
            raise Conflict(
                f"the bucket {existing[0]} exists in this cluster: --adopt replaces its objects "
                "with the source's, and keeps the old ones in a snapshot"
            )
        first = AddMirror(
            bucket=name,
            source=source,
            now_ms=self._clock.wall_ms(),
            adopts=adopts,
            access=_access(change) or MirrorAccess.SOURCE,
        )
        refused = await self._propose([first])
        if refused.get(name) is Rejection.MASTER_KEY_NOT_IN_USE:
            # Another key became current after the secret was sealed. The view waits for that key.
            with await self._catalog.view():
                first = replace(first, source=self._changed(_NO_SOURCE, change))
            refused = await self._propose([first])
        if refused:
            raise Conflict(f"{name}: {_reason(refused[name])}")
        rest = [replace(first, bucket=bucket, source=None) for bucket in new if bucket != name]
        # The leader may have found a bucket first.
        refused = await self._propose(rest, ignored=Rejection.MIRROR_EXISTS)
        if name == ALL_BUCKETS:
            await self._record_skipped(offered)
        chained = sorted(dict(offered.mirrors).keys() & new)
        outcome = await self._outcome(name, {name, *new}, refused)
        return outcome | {"chained": chained, "uses_root_key": offered.is_root_key}

    async def _record_skipped(self, offered: Buckets) -> None:
        with await self._catalog.view() as view:
            search = _find(view, ALL_BUCKETS)
        base = discovered_state(offered, search, revision=0)
        report = ReportMirror(bucket=ALL_BUCKETS, mirror_id=search.mirror_id, base=base)
        await self._catalog.propose("the mirrors", report)

    async def set_source(self, name: str, change: Connection) -> MirrorReply:
        with await self._catalog.view() as view:
            source = self._changed(_find(view, name).source, change)
        checked: MirrorReply = {}
        if change.url or change.access_key or change.ca is not None:
            checked["uses_root_key"] = (await self._check(name, source)).is_root_key
        for _ in range(2):  # Another master key can become current after the secret is sealed.
            with await self._catalog.view() as view:
                selected = _select(view, name)
            chosen = [mirror for mirror in selected if mirror.is_from_all or mirror.bucket == name]
            sources = {
                source: self._changed(source, change)
                for source in {mirror.source for mirror in chosen}
            }
            if _access(change) is MirrorAccess.OWN:
                await self._keep_former_denies(chosen)
            commands = [
                ChangeMirror(
                    bucket=mirror.bucket, source=sources[mirror.source], access=_access(change)
                )
                for mirror in chosen
            ]
            refused = await self._propose(commands)
            if Rejection.MASTER_KEY_NOT_IN_USE not in refused.values():
                break
        return await self._outcome(name, {mirror.bucket for mirror in chosen}, refused) | checked

    async def _keep_former_denies(self, chosen: list[MirrorRecord]) -> None:
        """Merge the Denies that were set aside into each bucket's policy.

        They apply already, so access stays the same if the change of the mirror then fails.
        """
        for mirror in chosen:
            with self._store.view() as view:
                command = merge_former_denies(view, mirror)
            if command and isinstance(
                await self._catalog.propose(mirror.bucket, command), Rejection
            ):
                raise Conflict(f"the access settings of {mirror.bucket} have changed: try again")

    async def revise(self, name: str, *, is_paused: bool | None = None) -> MirrorReply:
        """Raise the revision, which makes the leader ask the source again."""
        with await self._catalog.view() as view:
            selected = _select(view, name)
        names = [mirror.bucket for mirror in selected]
        commands = [ChangeMirror(bucket=bucket, is_paused=is_paused) for bucket in names]
        return await self._outcome(name, set(names), await self._propose(commands))

    async def preview(self, asked: Preview) -> MirrorReply:
        rows, _ = await self._plan(asked, await self._present_rights(asked))
        return {"mirrors": [*rows.values()]}

    async def _present_rights(self, asked: Preview) -> dict[int, Fetched]:
        """Fetch the sources' rights, except for a plain preview, which the console polls."""
        if not (asked.fetch_rights or asked.command == "promote"):
            return {}
        with await self._catalog.view() as view:
            selected = _select(view, asked.bucket)
        known = [mirror for mirror in selected if mirror.bucket != ALL_BUCKETS and mirror.states]
        return await fetch_rights(known, self._master_keys.wrapper, self._clock)

    async def _plan(
        self, asked: Preview, fetched: dict[int, Fetched]
    ) -> tuple[dict[MirrorRecord, MirrorRow], dict[str, Handover | None]]:
        """Return the row of each mirror with its report, and the handovers by bucket."""
        rows = {}
        handovers = {}
        with await self._catalog.view() as view:
            names = [mirror.bucket for mirror in _select(view, asked.bucket)]
        for name in names:
            await asyncio.sleep(0)  # Each plan scans the identities, and Raft shares this loop.
            with self._store.view() as view:
                if mirror := view.get(MIRRORS, name):
                    report, handovers[name] = plan_for(
                        view,
                        mirror,
                        asked,
                        fetched.get(mirror.mirror_id),
                        self._clock.wall_ms(),
                        kms_key=self._kms_key,
                    )
                    rows[mirror] = self._row(view, mirror) | report
        return rows, handovers

    async def end(self, asked: Preview) -> MirrorReply:
        """Promote or remove mirrors. Those that are changing now are listed in ``busy``."""
        name = asked.bucket
        rows, handovers = await self._plan(asked, await self._present_rights(asked))
        end = partial(EndMirror, promotes=asked.command == "promote", now_ms=self._clock.wall_ms())
        refused = await self._propose(
            [end(bucket=bucket, handover=handover) for bucket, handover in handovers.items()]
        )
        ended = [mirror for mirror in rows if mirror.bucket not in refused]
        with self._store.view() as view:
            ids = {
                mirror: mirror_name(view, mirror)
                for mirror in ended
                if mirror.bucket != ALL_BUCKETS
            }
        await self._release(ids)
        busy = [bucket for bucket, why in refused.items() if why in _TRANSIENT]
        final = {bucket: why for bucket, why in refused.items() if bucket not in busy}
        return _document(name, [rows[mirror] for mirror in ended], final) | {"busy": busy}

    async def _release(self, ids: dict[MirrorRecord, str]) -> None:
        """Try to delete the source's snapshots, which otherwise expire."""

        async def release(source: MirrorSource) -> None:
            with suppress(Conflict, Unavailable, TimeoutError):
                async with self._client(source) as client, asyncio.timeout(_RELEASE_S_MAX):
                    for mirror in (mirror for mirror in ids if mirror.source == source):
                        await client.release(mirror.bucket, ids[mirror])

        await asyncio.gather(*map(release, {mirror.source for mirror in ids}))

    def _changed(self, source: MirrorSource, change: Connection) -> MirrorSource:
        if change.url is not None:
            source = replace(source, url=change.url)
        if change.access_key is not None and (secret := change.secret_key) is not None:
            wrapped = self._master_keys.seal(secret) or WrappedKey("", secret.encode())
            source = replace(source, access_key=change.access_key, secret=wrapped)
        if change.ca is not None:
            if change.ca:
                _check_ca(change.ca, source.url)
            source = replace(source, ca=change.ca.encode())
        if change.bandwidth_bytes_per_s is not None:
            source = replace(source, bandwidth_bytes_per_s=change.bandwidth_bytes_per_s)
        return source

    async def _check(self, name: str, source: MirrorSource) -> Buckets:
        """Return the source's buckets, if this cluster can mirror ``name`` from there."""
        try:
            async with self._client(source) as client, asyncio.timeout(_CHECK_S_MAX):
                offered = await client.buckets()
                if offered.names:  # Only this request shows the source's release.
                    await client.describe(name if name in offered.names else offered.names[0])
        except Conflict as error:
            cause = error.__cause__
            if isinstance(cause, MirrorError) and not (
                cause.code or isinstance(cause, OlderSource)
            ):
                raise Conflict(f"{error}; {_URL_ADVICE}") from error
            raise
        except TimeoutError:
            raise Conflict(f"the source did not answer within {_CHECK_S_MAX:.0f} s") from None
        with await self._catalog.view() as view:
            if offered.cluster == cluster_name(view):
                raise Conflict(
                    "the source is this cluster: give --admin or --data of the second cluster"
                )
            if (name, cluster_name(view)) in offered.mirrors:
                raise Conflict(
                    f"the source's {name} is a mirror of this cluster: to reverse the direction, "
                    f"first run `sos mirror promote {name}` there"
                )
        if name != ALL_BUCKETS and name not in offered.names:
            raise Conflict(refusal_of(name, offered))
        return offered

    def _client(self, source: MirrorSource) -> AbstractAsyncContextManager[SourceClient]:
        return operator_client(source, self._master_keys.wrapper, self._clock)

    async def _propose(
        self,
        commands: Sequence[AddMirror | ChangeMirror | EndMirror],
        ignored: Rejection | None = None,
    ) -> dict[str, Rejection]:
        """Commit the commands, and return their rejections by bucket."""
        refused = {}
        for start in range(0, len(commands), _PROPOSALS_MAX):
            batch = commands[start : start + _PROPOSALS_MAX]
            proposals = (self._catalog.propose("the mirrors", command) for command in batch)
            for command, result in zip(batch, await asyncio.gather(*proposals), strict=True):
                if isinstance(result, Rejection) and result is not ignored:
                    refused[command.bucket] = result
        return refused

    async def _outcome(
        self, name: str, chosen: set[str], refused: dict[str, Rejection]
    ) -> MirrorReply:
        with await self._catalog.view() as view:
            found = (view.get(MIRRORS, bucket) for bucket in sorted(chosen - refused.keys()))
            return _document(name, [self._row(view, mirror) for mirror in found if mirror], refused)

    def _row(self, view: View, mirror: MirrorRecord) -> MirrorRow:
        skipped = skipped_buckets(view, mirror) if mirror.bucket == ALL_BUCKETS else []
        status = msgspec.structs.asdict(mirror_status(view, mirror, self._clock.wall_ms()))
        settings: MirrorRow = {
            "id": f"{mirror.mirror_id:x}",
            "access_key": mirror.source.access_key,
            "bandwidth_bytes_per_s": mirror.source.bandwidth_bytes_per_s,
            "adopted_snapshot": mirror.adopted_snapshot or None,
            "promotion_warnings": [*promotion_warnings(view, mirror)],
            "access": (mirror.access or MirrorAccess.OWN).name.lower(),
            "has_source_settings": bool(mirror.states),
            "skipped": msgspec.to_builtins(skipped),
            "rights_age_s": None
            if mirror.bucket == ALL_BUCKETS
            else rights_age_s(mirror, self._clock.wall_ms()),
            "revision": mirror.revision,
            "reached_revision": 0 if mirror.base is None else mirror.base.revision,
        }
        return cast("MirrorRow", {**status, **settings})


def _check_direction(adopted: list[str], offered: Buckets) -> None:
    """Refuse to replace objects if the operator has probably confused the two sites."""
    doubts = dict.fromkeys(offered.empty, "empty")
    doubts |= {name: "itself a read-only mirror" for name, _ in offered.mirrors}
    if name := next((bucket for bucket in adopted if bucket in doubts), None):
        raise Conflict(
            f"--adopt would replace the objects of {name} in this cluster, but the source's bucket "
            f"is {doubts[name]}: check the direction, or add --force"
        )


def _access(change: Connection) -> MirrorAccess | None:
    return MirrorAccess[change.access.upper()] if change.access else None


def _check_ca(pem: str, url: str) -> None:
    if not url.startswith("https:"):
        raise ValueError("a CA file needs a source URL with https://")
    if "PRIVATE KEY" in pem:
        raise ValueError("the CA file holds a private key: give only certificates")
    try:
        context_trusting(pem)
    except ssl.SSLError, ValueError:
        raise ValueError("the CA file holds no valid PEM certificate") from None


def _find(view: View, name: str) -> MirrorRecord:
    if (mirror := view.get(MIRRORS, name)) is None:
        subject = "all buckets" if name == ALL_BUCKETS else name
        raise NotFound(f"this cluster has no mirror of {subject}: see `sos mirror list`")
    return mirror


def _select(view: View, name: str) -> list[MirrorRecord]:
    return [*mirrors(view)] if name == ALL_BUCKETS else [_find(view, name)]


def _document(name: str, rows: list[MirrorRow], refused: dict[str, Rejection]) -> MirrorReply:
    if name in refused:
        raise Conflict(f"{name}: {_reason(refused[name])}")
    return {"mirrors": rows, "refused": {bucket: _reason(why) for bucket, why in refused.items()}}


def _reason(rejection: Rejection) -> str:
    return _REASONS.get(rejection) or rejection.name.lower().replace("_", " ")

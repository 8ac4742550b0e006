"""The routes that list buckets with their usage, and make a bucket public or private."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Annotated, Final

import msgspec
from aiohttp import web

from sos.admin import console_calls
from sos.admin.bucket_ranking import Candidates, NotListable, rank
from sos.admin.messages import NOTICES_FIELD, JsonObject
from sos.admin.operations.bucket_usage import DESCRIBE_BUCKET_USAGE, RANK_BUCKETS
from sos.admin.operations.buckets import ExistingBucket
from sos.admin.operations.usage import UsageQuery
from sos.base.errors import Conflict
from sos.base.names.admin_actions import Admin
from sos.base.names.prefix_advice import prefix_advice
from sos.base.timing.slowdown import Slowdown
from sos.catalog.schema.model import BucketSetting
from sos.console.admin_client import AdminClient
from sos.console.call import Call, Caller, read_json, read_range
from sos.console.logins import Logins
from sos.console.responses import ConsoleError, respond_json
from sos.console.s3_client import S3Client, S3Request
from sos.s3.access.buckets import publishing
from sos.s3.access.buckets.bucket_settings import OPEN, block_of, parse_block, render_block
from sos.s3.access.policy.parser import split_bindings
from sos.s3.access.policy.text import normalize_policy
from sos.s3.errors import S3Error
from sos.s3.probes import UNCOUNTED_HEADER
from sos.shared.signer import Query

_CONCURRENT_CHECKS_MAX: Final = 8
_NAME_CHARS_MAX: Final = 63
_POLICY: Final = (("policy", ""),)
_BLOCK: Final = (("publicAccessBlock", ""),)
_LISTING: Final = (("list-type", "2"), ("max-keys", "1"))
_SNAPSHOTS: Final = (("sos-snapshots", ""), ("limit", "1"))
_HISTORY_FIELDS: Final = ("snapshots", "retained_bytes", "history_keep_s")
_USAGE_FIELDS: Final = (
    *("account", "created", "objects", "bytes", "versions"),
    *("uploads", "upload_bytes", "is_counting", "quota", "is_mirror"),
)
# For the other fields of a bucket's row, the S3 subresources that a user must be allowed to read.
_LISTED_SETTINGS: Final[Mapping[str, tuple[str, ...]]] = {
    "versioning": ("versioning",),
    "is_public": ("policyStatus",),
    "exposure": ("policyStatus",),
}
_ALL_SETTINGS: Final[Mapping[str, tuple[str, ...]]] = {
    **_LISTED_SETTINGS,
    "public_prefixes": ("policy",),
    "public_grants": ("policy", "acl"),
    "exposure_text": ("policy", "acl"),
    "lifecycle_paused": ("lifecycle",),
    "is_lifecycle_pause_idle": ("lifecycle",),
    "default_encryption": ("encryption",),
    "default_kms_key": ("encryption",),
    "has_master_key": ("encryption",),
    "has_object_lock": ("object-lock",),
}


class _PublicAccess(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    bucket: Annotated[str, msgspec.Meta(min_length=1, max_length=_NAME_CHARS_MAX)]
    is_public: bool
    prefix: str = ""


class BucketRoutes:
    """Serves ``public``, ``buckets`` and the routes below it."""

    def __init__(self, s3: S3Client, admin: AdminClient, logins: Logins) -> None:
        self._s3 = s3
        self._admin = admin
        self._logins = logins

    async def list_buckets(self, call: Call) -> web.StreamResponse:
        """Return the buckets that the key may list, or only the one in the parameter ``name``."""
        name = call.raw.query.get("name", "")
        if await self._logins.has(call, Admin.BUCKETS):
            return respond_json({"buckets": await self._rows_with_usage(name)})
        rows, may_list = await self._visible_rows(call, name)
        notes = {} if may_list else {"may_list": False}
        if name and not (rows or may_list):
            return respond_json({"buckets": await self._named_rows(call, name), **notes})
        with suppress(ConsoleError):  # The names are useful alone.
            # Only the core has the counters. S3 decides which of them the key may see.
            full_rows = {row["name"]: row for row in await self._rows_with_usage(name)}
            settings = _ALL_SETTINGS if name else _LISTED_SETTINGS
            slots = asyncio.Semaphore(_CONCURRENT_CHECKS_MAX)

            async def complete(row: JsonObject) -> None:
                async with slots:
                    row |= await self._visible_fields(call, full_rows[row["name"]], settings)

            await asyncio.gather(*(complete(row) for row in rows if row["name"] in full_rows))
        return respond_json({"buckets": rows, **notes})

    async def rank_buckets(self, call: Call) -> web.StreamResponse:
        """Rank the buckets that the login sees and may list in full, over a ``range``."""
        usage_range = read_range(call)
        if await self._logins.has(call, Admin.BUCKETS):
            ranking = await self._admin.perform(call.caller, RANK_BUCKETS, UsageQuery(usage_range))
            return respond_json(msgspec.to_builtins(ranking))
        arguments = {"usage_range": usage_range, **call.login}
        candidates = await self._admin.ask_core("GET", console_calls.RANKING_CANDIDATES, arguments)
        rows, _ = await self._visible_rows(call, "")
        visible = {row["name"] for row in rows}

        async def may_list(name: str) -> bool:
            return name in visible and await self._may_read(call, name, _LISTING)

        ranking = await rank(msgspec.convert(candidates, Candidates), may_list)
        return respond_json(msgspec.to_builtins(ranking))

    async def describe_usage(self, call: Call) -> web.StreamResponse:
        """Return the days and the space of the bucket in the parameter ``name``."""
        name = call.raw.query.get("name", "")
        if not 0 < len(name) <= _NAME_CHARS_MAX:
            raise ConsoleError(400, "The parameter name must be the name of a bucket.")
        if await self._logins.has(call, Admin.BUCKETS):
            bucket = ExistingBucket(name)
            days = await self._admin.perform(call.caller, DESCRIBE_BUCKET_USAGE, bucket)
            return respond_json(msgspec.to_builtins(days))
        arguments = {"name": name, **call.login}
        usage = await self._admin.ask_core("GET", console_calls.BUCKET_USAGE, arguments)
        if not await self._may_read(call, name, _LISTING):
            raise ConsoleError(403, str(NotListable(name)))
        if not await self._may_read(call, name, _SNAPSHOTS):
            usage["space"]["history_bytes_max"] = None
        return respond_json(usage)

    async def set_public(self, call: Call) -> web.StreamResponse:
        """Do what `sos bucket public` or `sos bucket private` does, with the session's key."""
        wanted = await read_json(call.raw, _PublicAccess)
        if wanted.prefix and not wanted.is_public:
            raise ConsoleError(400, "A bucket becomes private as a whole: give no prefix.")
        settings = _S3Access(self._s3, call.caller, wanted.bucket)
        try:
            if wanted.is_public:
                await publishing.make_public(settings, wanted.prefix, ConsoleError)
            else:
                await publishing.make_private(settings)
        except Conflict as error:
            raise ConsoleError(409, str(error)) from error
        except (ValueError, S3Error) as error:
            raise ConsoleError(400, str(error)) from error
        advice = prefix_advice(wanted.prefix, wanted.bucket)
        return respond_json({NOTICES_FIELD: [advice]} if advice else {})

    async def _rows_with_usage(self, name: str) -> list[JsonObject]:
        if name:
            try:
                return [await self._admin.ask_core("GET", console_calls.BUCKET, {"name": name})]
            except ConsoleError as error:
                if error.status == 404:
                    return []
                raise
        rows: list[JsonObject] = []
        while True:
            after = rows[-1]["name"] if rows else ""
            page = await self._admin.ask_core("GET", console_calls.BUCKETS, {"after": after})
            if not page["buckets"]:
                return rows
            rows += page["buckets"]

    async def _visible_rows(self, call: Call, name: str) -> tuple[list[JsonObject], bool]:
        """Return the buckets that the login sees, and whether it may list all of them."""
        listed = None
        try:
            listed = await self._listed_rows(call.caller, name)
        except ConsoleError as error:
            if error.status != 403:
                raise
        if listed is not None and call.session.is_plain_key:
            return listed, True
        # S3 says neither whether its list is complete, nor which folders the login may browse.
        answer = await self._admin.ask_core("GET", console_calls.GRANTED_BUCKETS, call.login)
        granted = {row["name"]: row for row in answer["buckets"] if name in ("", row["name"])}
        if listed is None:  # MinIO's rule for ListBuckets ignores the grants of bucket policies.
            return list(granted.values()), False
        return [row | granted.get(row["name"], {}) for row in listed], answer["may_list"]

    async def _listed_rows(self, caller: Caller, name: str) -> list[JsonObject]:
        rows: list[JsonObject] = []
        query = [("prefix", name)]
        while True:
            reply = (await self._s3.fetch(caller, S3Request(query=query))).checked()
            listed = zip(reply.texts("Name"), reply.texts("CreationDate"), strict=True)
            rows += [
                {"name": bucket, "created": created}
                for bucket, created in listed
                if name in ("", bucket)
            ]
            if not (token := reply.text("ContinuationToken")):
                return rows
            query = [("prefix", name), ("continuation-token", token)]

    async def _named_rows(self, call: Call, name: str) -> list[JsonObject]:
        """Describe a bucket of the login's own account without ``s3:ListAllMyBuckets``."""
        rows = await self._rows_with_usage(name)
        if not rows or rows[0]["account"] != (await self._logins.profile(call)).account:
            return []
        fields = await self._visible_fields(call, rows[0], _ALL_SETTINGS)
        return [{"name": name, **fields}] if fields else []

    async def _visible_fields(
        self, call: Call, row: JsonObject, settings: Mapping[str, tuple[str, ...]]
    ) -> JsonObject:
        """Return the part of the core's ``row`` that the login could find out through S3."""
        may_count = await self._may_read(call, row["name"], _LISTING)
        has_history = any(row[field] for field in _HISTORY_FIELDS)
        shows_history = has_history and await self._may_read(call, row["name"], _SNAPSHOTS)
        if not shows_history:
            row = {field: row[field] for field in row if field not in _HISTORY_FIELDS}
        if call.session.is_plain_key:
            return row if may_count else {}
        readable = {
            subresource
            for subresource in set().union(*settings.values())
            if await self._may_read(call, row["name"], [(subresource, "")])
        }
        fields = [field for field, needed in settings.items() if readable.issuperset(needed)]
        if may_count:
            fields += _USAGE_FIELDS
        if shows_history:
            fields += _HISTORY_FIELDS
        return {field: row[field] for field in fields}

    async def _may_read(self, call: Call, bucket: str, query: Query) -> bool:
        """Whether S3 lets the login read a setting of an existing bucket, even an unset one."""
        request = S3Request(bucket=bucket, query=query, headers={UNCOUNTED_HEADER: "1"})
        reply = await self._s3.fetch(call.caller, request)
        return reply.status in (200, 404) and reply.text("Code") != "NoSuchBucket"


class _S3Access:
    """Implements ``publishing.AccessSettings`` with S3 requests, which S3 authorizes and logs."""

    def __init__(self, s3: S3Client, caller: Caller, bucket: str) -> None:
        self._s3 = s3
        self._caller = caller
        self.bucket = bucket
        self.slowdown = Slowdown()  # The console's process measures no waits.

    async def read(self) -> publishing.Access:
        """Read the policy and the public access block, and record their digest for ``write``."""
        policy = await self._document(_POLICY)
        document = await self._document(_BLOCK)
        block = OPEN if document is None else block_of(parse_block(document))
        self._digest = publishing.Access(policy, block).digest()
        stored = policy and normalize_policy(policy, self.bucket, minio_compat=False)
        return publishing.Access(stored, block)

    async def write(self, setting: BucketSetting, document: bytes | None) -> bool:
        """Store or delete a setting. Return False if the access has changed since ``read``."""
        is_policy = setting is BucketSetting.POLICY
        stored = document or b""
        request = S3Request(
            method="PUT" if stored else "DELETE",
            bucket=self.bucket,
            query=_POLICY if is_policy else _BLOCK,
            headers={publishing.IF_ACCESS_HEADER: self._digest},
            body=split_bindings(stored)[1] if is_policy else render_block(stored),
        )
        reply = await self._s3.fetch(self._caller, request)
        if reply.status == 412:
            return False
        reply.checked()
        return True

    async def _document(self, query: Query) -> bytes | None:
        """Return the setting's document, or None if the bucket exists and has none."""
        reply = await self._s3.fetch(self._caller, S3Request(bucket=self.bucket, query=query))
        if reply.status == 404 and reply.text("Code") != "NoSuchBucket":
            return None
        return reply.checked().body

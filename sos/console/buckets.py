"""The routes that list buckets with their usage, and make a bucket public or private."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Annotated, Final

import msgspec
from aiohttp import web

from sos.admin.messages import JsonObject
from sos.console.admin_client import AdminClient
from sos.console.call import Call, Caller
from sos.console.logins import Logins
from sos.console.responses import ConsoleError, respond_json
from sos.console.s3_client import S3Client, S3Request

_CONCURRENT_CHECKS_MAX: Final = 8
_POLICY: Final = (("policy", ""),)
_BLOCK: Final = (("publicAccessBlock", ""),)


class _PublicAccess(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    bucket: Annotated[str, msgspec.Meta(min_length=1, max_length=63)]
    is_public: bool
    prefix: str = ""


class BucketRoutes:
    """Serves the routes ``buckets`` and ``public``."""

    def __init__(self, s3: S3Client, admin: AdminClient, logins: Logins) -> None:
        self._s3 = s3
        self._admin = admin
        self._logins = logins
        # S3 has no conditional write of a policy, so two changes could overwrite each other.
        self._changing_access = asyncio.Lock()

    async def list_buckets(self, call: Call) -> web.StreamResponse:
        """Return the buckets that the key may list, or only the one in the parameter ``name``."""
        name = call.raw.query.get("name", "")
        if self._logins.is_root(call.session.credentials):
            return respond_json({"buckets": await self._rows_with_usage(call.caller, name)})
        rows = await self._listed_rows(call.caller, name)
        with suppress(ConsoleError):  # The names are useful alone, as when root is revoked.
            # Only the core has the counters. S3 decides which of them the key may see.
            root = self._admin.as_root(call.browser)
            usage = {row["name"]: row for row in await self._rows_with_usage(root, name)}
            slots = asyncio.Semaphore(_CONCURRENT_CHECKS_MAX)
            await asyncio.gather(*(self._add_usage(call.caller, row, usage, slots) for row in rows))
        return respond_json({"buckets": rows})

    async def _rows_with_usage(self, root: Caller, name: str) -> list[JsonObject]:
        if name:
            try:
                return [await self._admin.get_json(root, "/buckets/info", {"name": name})]
            except ConsoleError as error:
                if error.status == 404:
                    return []
                raise
        rows: list[JsonObject] = []
        after = ""
        while page := (await self._admin.get_json(root, "/buckets", {"after": after}))["buckets"]:
            rows += page
            after = page[-1]["name"]
        return rows

    async def _listed_rows(self, caller: Caller, name: str) -> list[JsonObject]:
        rows: list[JsonObject] = []
        query = [("prefix", name)]
        while True:
            reply = (await self._s3.fetch(caller, S3Request(query=query))).checked()
            listed = zip(reply.texts("Name"), reply.texts("CreationDate"), strict=True)
            rows += [{"name": each, "created": at} for each, at in listed if name in ("", each)]
            if not (token := reply.text("ContinuationToken")):
                return rows
            query = [("prefix", name), ("continuation-token", token)]

    async def _add_usage(
        self,
        caller: Caller,
        row: JsonObject,
        usage: dict[str, JsonObject],
        slots: asyncio.Semaphore,
    ) -> None:
        """Complete ``row`` if the key may list the whole bucket, and so could count it itself."""
        listing = S3Request(bucket=row["name"], query=(("list-type", "2"), ("max-keys", "1")))
        async with slots:
            if (await self._s3.fetch(caller, listing)).status == 200:
                row |= usage.get(row["name"], {})

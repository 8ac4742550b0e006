"""Decodes, runs and answers an authenticated admin call."""

import asyncio
import json
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import get_origin

import msgspec

from sos.base.crypto.minio_payload import decrypt, encrypt
from sos.base.errors import Unavailable
from sos.base.text.validation import readable
from sos.catalog.schema.commands import SetBucketQuota
from sos.catalog.schema.results import Rejection
from sos.iam.actors import SignedCaller
from sos.iam.directory import Catalog, Directory
from sos.iam.query.api import Call
from sos.link.client import CoreLink
from sos.minio.admin import policies, service_accounts, storage, users  # noqa: F401
from sos.minio.admin.errors import XMinioAdminInvalidArgument
from sos.minio.admin.routes import ROUTES, Reply, Route
from sos.s3.auth.callers import Callers
from sos.s3.errors import NoSuchBucket
from sos.s3.exchange import Response

_Query = Sequence[tuple[str, str]]


class AdminService:
    """Runs each call as one step of the ``Directory``, which commits and audits it."""

    def __init__(
        self,
        directory: Directory,
        catalog: Catalog,
        callers: Callers,
        link: CoreLink,
        uptime_s: Callable[[], float],
    ) -> None:
        self._directory = directory
        self._catalog = catalog
        self._callers = callers
        self._link = link
        self._uptime_s = uptime_s
        # A key derivation takes 64 MiB. One thread bounds that even if requests are cancelled.
        self._derivations = ThreadPoolExecutor(1, "minio-admin")

    def find(self, method: str, path: str) -> Route | None:
        return ROUTES.get((method, path))

    async def run(self, route: Route, call: Call, query: _Query, body: bytes) -> Response:
        """Decode the arguments, run the call, and encode its reply.

        Raises: S3Error, Unavailable, OutcomeUnknown.
        """
        try:
            if route.is_encrypted and route.is_write:
                body = await self._with_secret(decrypt, body, call)
            step = route.step(_arguments(route, query, body))
        except (ValueError, RecursionError, msgspec.MsgspecError) as error:
            raise XMinioAdminInvalidArgument(
                message=f"Invalid arguments: {readable(error)}"
            ) from error
        actor = SignedCaller(call.caller, self._callers, call.context)
        (reply,) = await self._directory.run_all(actor, [step], call.address, self._commit_quota)
        assert isinstance(reply, Reply)
        content = reply.content
        if content is None or isinstance(content, SetBucketQuota):
            return Response(route.status)
        if isinstance(content, storage.ServerInfo):
            content = content.document(self._link.state, int(self._uptime_s()))
        data = msgspec.json.encode(content)
        if route.is_encrypted:
            data = await self._with_secret(encrypt, data, call)
        headers = [("Content-Type", "application/json"), ("Cache-Control", "no-store")]
        return Response(route.status, headers, data)

    async def _with_secret(
        self, function: Callable[[bytes, str], bytes], data: bytes, call: Call
    ) -> bytes:
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._derivations, function, data, call.caller.secret_key)

    async def _commit_quota(self, reply: object) -> None:
        """Commit the reply's ``SetBucketQuota``, if any. Raises: NoSuchBucket, Unavailable."""
        if isinstance(reply, Reply) and isinstance(command := reply.content, SetBucketQuota):
            result = await self._catalog.propose(command)
            if result is Rejection.NO_SUCH_BUCKET:
                raise NoSuchBucket(command.bucket)
            if isinstance(result, Rejection):
                raise Unavailable("the bucket's uploaded parts are still being counted: try again")


def _arguments(route: Route, query: _Query, body: bytes) -> msgspec.Struct:
    """Merge the body and the query. Clients send an unset field as null or as an empty string."""
    given: dict[str, object] = {}
    if "document" in route.arguments.__struct_fields__:
        given["document"] = body.decode()
    elif body:
        given = msgspec.json.decode(body, type=dict[str, object])
    for name in ("policy", "newPolicy"):
        if isinstance(given.get(name), dict):
            given[name] = json.dumps(given[name], ensure_ascii=False, separators=(",", ":"))
    for field in msgspec.structs.fields(route.arguments):
        if values := [value for name, value in query if name == field.encode_name and value]:
            given[field.encode_name] = values if get_origin(field.type) is tuple else values[0]
    present = {name: value for name, value in given.items() if value not in (None, "")}
    return msgspec.convert(present, route.arguments, strict=False)

"""Finds out what the members of a cluster can store, before an import or a restore sends it."""

import asyncio
from typing import Final

from sos.admin.client import AdminRefused, AdminUnreachable, CredentialRefused, request_json
from sos.admin.messages import JsonObject
from sos.admin.operations.public import STATUS_PATH
from sos.base.features import LEVEL_TRUSTED_TIME
from sos.base.names.kms_key import KmsKey
from sos.tools.transfer.bulk_client import BulkClient, BulkInterrupted
from sos.tools.transfer.ingest_client import IngestClient

_LEVEL_POLL_S: Final = 0.1
_LEVEL_POLLS_MAX: Final = 50


async def usable_kms_key(bulk: BulkClient, root_secret: str) -> KmsKey | None:
    """Return the cluster's KMS key, or None if a member cannot store ``aws:kms``."""
    if await has_member_below(LEVEL_TRUSTED_TIME, bulk, root_secret):
        return None
    return await IngestClient(bulk).kms_key()


async def has_member_below(level: int, bulk: BulkClient, root_secret: str) -> bool:
    """Return whether a member is known to lack the feature level."""

    def read_status() -> JsonObject:
        try:
            return request_json(bulk.address, "GET", STATUS_PATH)
        except CredentialRefused:  # Only a node with --admin-auth all answers a signed request.
            return request_json(bulk.address, "GET", STATUS_PATH, root_secret_key=root_secret)

    async def attempt() -> JsonObject:
        try:
            return await asyncio.to_thread(read_status)
        except (AdminUnreachable, AdminRefused) as error:
            raise BulkInterrupted(str(error)) from error

    # The members of a store that has just started have not reported their levels yet.
    for _ in range(_LEVEL_POLLS_MAX):
        status = await bulk.retrying(attempt)
        levels = [member.get("level") for member in status.get("members", ())]
        if any(known and known < level for known in levels):
            return True
        if (status.get("level") or 0) >= level or (levels and all(levels)):
            break
        await asyncio.sleep(_LEVEL_POLL_S)
    return False

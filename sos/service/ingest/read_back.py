"""Reads a stored version as a GET would, so that an import can compare it with its source."""

from __future__ import annotations

import asyncio
import hashlib
from contextlib import aclosing
from typing import TYPE_CHECKING

from sos.base.errors import Corruption
from sos.base.key_wrapping import MasterKeyUnavailable
from sos.catalog.schema.results import Rejection
from sos.service.encryption.key_requests import CustomerKeyError
from sos.service.ingest.messages import Status
from sos.service.ingest.outcomes import ChangeRefused
from sos.service.requests import ObjectRef

if TYPE_CHECKING:
    from sos.service.object_reader import ObjectReader
    from sos.service.session import CatalogSession


async def sha256_of(reader: ObjectReader, session: CatalogSession, target: ObjectRef) -> bytes:
    """Return the SHA-256 of a version's plaintext. Raises: ChangeRefused, Unavailable."""
    found = await reader.find(session, target, with_body=True)
    if isinstance(found, Rejection):
        raise ChangeRefused(Status.NOT_FOUND, "the version does not exist")
    running = hashlib.sha256()
    try:
        chunks = reader.read(session, reader.unlock(found, None), 0, found.record.size_bytes)
        async with aclosing(chunks):
            async for chunk in chunks:
                running.update(chunk)
                await asyncio.sleep(0)  # Let requests run.
    except CustomerKeyError as error:
        raise ChangeRefused(Status.BODY_FAILED, "it is encrypted with SSE-C") from error
    except (Corruption, MasterKeyUnavailable) as error:
        raise ChangeRefused(Status.BODY_FAILED, str(error)) from error
    return running.digest()

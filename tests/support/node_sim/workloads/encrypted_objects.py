"""Encrypted objects and an open upload, with writes that race against a key rotation (P37)."""

import asyncio
from itertools import count
from random import Random
from typing import TYPE_CHECKING, Final

from sos.base.crypto.key_wrapping import MasterKeyUnavailable
from sos.base.errors import Unavailable
from sos.catalog.schema.model import AccessKeyId, UploadId
from sos.catalog.schema.results import Done
from sos.service.encryption.key_requests import SSE_S3
from sos.service.objects.requests import CopyRequest, CreateUploadRequest, ObjectRef, PutRequest
from tests.support.node_sim.cluster import ACCESS_KEY
from tests.support.node_sim.workloads.bank import repeat
from tests.support.node_sim.workloads.clients import HEADERS, Body, accepted, body_of, get_body

if TYPE_CHECKING:
    from sos.service.services import Services
    from tests.support.node_sim.placement_faults import PlacedCluster
    from tests.support.node_sim.workloads.clients import Clients

ENCRYPTED: Final = "encrypted"
_ORIGINALS: Final = tuple(f"original/{number:02d}" for number in range(12))
_COPIES_MAX: Final = 12
_POLL_S: Final = 0.02
_RETRY_S: Final = 0.3
_DATA: Final = body_of(0, 100)


def _target(key: str) -> ObjectRef:
    return ObjectRef(AccessKeyId(ACCESS_KEY), ENCRYPTED, key)


class EncryptedObjects:
    """Writes data keys that a rotation can miss, and opens all of them at the end."""

    def __init__(self, cluster: PlacedCluster) -> None:
        self._world, self._watch = cluster.world, cluster.watch
        self._draw = Random(f"{cluster.world.seed}/encrypted")
        self._numbers = count()
        self._keys: set[str] = set()  # The acknowledged objects.
        self._upload: UploadId | None = None

    async def fill(self, cases: Services) -> Done:
        """Write the originals, and open the upload."""
        await asyncio.gather(*(self._put(cases, key, 0.0) for key in _ORIGINALS))
        request = CreateUploadRequest(
            _target("upload"), HEADERS, None, composite=False, encryption=SSE_S3
        )
        created = await cases.uploads.create(cases.sessions.internal(), request)
        self._upload = accepted(created).upload
        return Done()

    def start(self, clients: Clients) -> None:
        for turn in (self._put_slowly, self._copy_during_pass):
            repeat(clients, self._world, self._draw, turn, _POLL_S / clients.slowdown)

    async def check(self, cases: Services) -> None:
        """Read every object, and add a part to the upload."""
        session, target = cases.sessions.internal(), _target("upload")
        try:
            for key in sorted(self._keys):
                if await get_body(cases, ENCRYPTED, key) != _DATA:
                    self._watch.fail("P37", f"{key} has lost its bytes")
            upload = accepted(await cases.uploads.find(session, target, self._upload))
            body = Body(_DATA, 0.0, declares_length=True)
            accepted(
                await cases.uploads.put_part(
                    session, target, upload, 1, body, is_checksum_sent=False
                )
            )
        except MasterKeyUnavailable as error:
            self._watch.fail("P37", f"a data key does not open after the rotation: {error}")

    async def _put(self, cases: Services, key: str, pause_s: float) -> None:
        request = PutRequest(_target(key), HEADERS, encryption=SSE_S3)
        body = Body(_DATA, pause_s, declares_length=False)
        accepted(await cases.objects.put(cases.sessions.internal(), request, body))
        self._keys.add(key)

    async def _put_slowly(self, cases: Services) -> None:
        """Send a body so late that the master key of its data key may be retired by then."""
        before = self._watch.master_keys.current
        try:
            await self._put(cases, f"slow/{next(self._numbers)}", self._draw.uniform(1.0, 3.0))
            self._world.count("put_across_rotation", before in self._watch.master_keys.retired)
        except Unavailable:
            await asyncio.sleep(_RETRY_S)

    async def _copy_during_pass(self, cases: Services) -> None:
        """Copy the last original, with its data key, to a row that the pass visits earlier."""
        end_s = self._world.now + _RETRY_S
        while not self._watch.master_keys.previous:
            if self._world.now > end_s:
                return
            await asyncio.sleep(_POLL_S)
        key = f"copy/{next(self._numbers) % _COPIES_MAX:02d}"
        request = CopyRequest(
            target=_target(key), source=_target(_ORIGINALS[-1]), headers=None, encryption=SSE_S3
        )
        try:
            accepted(await cases.copies.copy(cases.sessions.internal(), request))
            self._keys.add(key)
        except Unavailable:
            await asyncio.sleep(_RETRY_S)

"""Encrypted writes and reads in the services: what reaches the log and the blob store."""

import asyncio
import random
from copy import replace

import pytest

from sos.base.crypto.key_wrapping import MasterKeyUnavailable
from sos.base.errors import Corruption
from sos.base.limits import INLINE_BYTES_MAX, MIB
from sos.base.timing.clock import SystemIds
from sos.catalog.schema import tables
from sos.catalog.schema.model import InlineBody
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.security.encryption import stored_size
from sos.catalog.schema.security.master_keys import MasterKeyState
from sos.catalog.store.reading.views import View
from sos.config.master_key import MasterKeys
from sos.service.catalog_access.client import CatalogClient
from sos.service.encryption.blocks import Decryptor
from sos.service.encryption.key_requests import SSE_S3, CustomerKey, NoMasterKey
from sos.service.objects.requests import FoundObject
from sos.service.replicas.peers import MemberAddresses
from sos.service.services import Services
from tests.support.clock import ManualClock
from tests.support.fakes.object_service import PUT, STORED, Body, RecordingWriter, ScriptedLink
from tests.support.samples.catalog import object_record

MASTER_KEYS = MasterKeys(f"{'11' * 32},{'22' * 32}")
OLD, NEW = MASTER_KEYS.key_ids()
CUSTOMER = CustomerKey(b"c" * 32)
UNREAD = Body(b"x", failure=AssertionError("the body was read"))


class Catalog(CatalogClient):
    """Its local view may show another master key than a linearizable read."""

    def __init__(self, link, local, latest):
        super().__init__(link, None)
        self._views = [OneRow(key_id) for key_id in (local, latest)]

    def peek(self, query):
        return 7 if query is View.level else query(self._views[0])

    async def read(self, query, **_):
        return query(self._views[1])


class OneRow:
    applied_index = 42

    def __init__(self, key_id):
        self._state = key_id and MasterKeyState(current=key_id)

    def get(self, table, key):
        return self._state if table is tables.MASTER_KEYS else None


class Blobs(RecordingWriter):
    """A blob store that serves the last blob, and records the ranges that are read."""

    def __init__(self):
        super().__init__()
        self.ranges = []

    async def open(self, *, size_bytes, start=0, stop=None, **_):
        assert size_bytes == len(self.written[-1])
        self.ranges.append((start, stop))
        return Stream(self.written[-1][start:stop])


class Stream:
    def __init__(self, data):
        self._data, self._at = memoryview(data), 0

    def __aiter__(self):
        return self

    async def __anext__(self):
        piece = self._data[self._at : self._at + MIB]
        self._at += MIB
        if not piece:
            raise StopAsyncIteration
        return piece

    async def restart(self, position):
        self._at = position

    async def aclose(self):
        pass

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        pass


class Gateway:
    def __init__(self, *answers, local=OLD, latest=OLD):
        self.link, self.blobs = ScriptedLink(*answers), Blobs()
        self.services = Services.build(
            Catalog(self.link, local, latest),
            members=MemberAddresses(self.link),
            blob_writer=self.blobs,
            blob_reader=self.blobs,
            copier=None,
            clock=ManualClock(),
            ids=SystemIds(),
            master_keys=MASTER_KEYS,
        )
        self.session = self.services.sessions.internal()

    def put(self, body, encryption=SSE_S3):
        request = replace(PUT, encryption=encryption)
        return asyncio.run(self.services.objects.put(self.session, request, body))

    def plaintext(self, size, customer_key=None):
        """Decrypt what the last command references."""
        command = self.link.commands[-1]
        stored = b"" if command.body is None else getattr(command.body, "data", None)
        stored = self.blobs.written[-1] if stored is None else stored
        assert len(stored) == stored_size(size)
        cipher = self.services.keys.open(command.encryption, customer_key).body_cipher()
        return Decryptor(cipher, size, 0, size).update(stored)

    async def open(self, size, start, stop):
        encryption = self.link.commands[-1].encryption
        record = replace(object_record(), inline=False, size_bytes=size, encryption=encryption)
        found = self.services.reader.unlock(FoundObject(record, None, b"", ()), None)
        return await self.services.reader.open(self.session, found, start, stop)


def content(size):
    return random.Random(size).randbytes(size)


@pytest.mark.parametrize("announced", [True, False])
@pytest.mark.parametrize("size", [0, 1, 16368, 16369, 16384, 16385, 65536, 131072, 3 * MIB + 1])
def test_body_is_inline_while_its_ciphertext_fits(size, announced):
    gateway = Gateway(STORED)

    gateway.put(Body(content(size), announced=announced))

    (command,) = gateway.link.commands
    assert isinstance(command.body, InlineBody) == (0 < stored_size(size) <= INLINE_BYTES_MAX)
    assert gateway.plaintext(size) == content(size)
    assert command.md5 == b"m" * 16


def test_customer_key_hides_the_md5():
    gateway = Gateway(STORED, local=None, latest=None)

    gateway.put(Body(b"hello"), CUSTOMER)

    assert gateway.plaintext(5, CUSTOMER) == b"hello"
    assert gateway.link.commands[0].etag == gateway.link.commands[0].md5.hex() != (b"m" * 16).hex()


def test_blob_that_is_written_again_after_a_membership_change_keeps_its_key():
    gateway = Gateway(Rejection.HOLDERS_TOO_FEW, STORED)

    assert gateway.put(Body(content(MIB))) is STORED

    assert len(gateway.blobs.written) == 2
    assert gateway.plaintext(MIB) == content(MIB)


def test_upload_that_outlasts_a_rotation_is_proposed_under_the_new_master_key():
    gateway = Gateway(Rejection.MASTER_KEY_NOT_IN_USE, STORED, latest=NEW)

    assert gateway.put(Body(content(MIB))) is STORED

    assert [command.encryption.key_id for command in gateway.link.commands] == [OLD, NEW]
    assert (len(gateway.blobs.written), gateway.blobs.dropped) == (1, [])
    assert gateway.plaintext(MIB) == content(MIB)


@pytest.mark.parametrize(("key_id", "error"), [(None, NoMasterKey), ("ab", MasterKeyUnavailable)])
def test_missing_master_key_is_reported_before_the_body_is_read(key_id, error):
    with pytest.raises(error, match="SOS_MASTER_KEY"):
        Gateway(local=key_id, latest=key_id).put(UNREAD)


@pytest.mark.parametrize("position", [0, 1, 61072, 2 * MIB - 1, 2 * MIB])
def test_range_reads_only_its_blocks_and_restarts_anywhere(position):
    gateway, start = Gateway(STORED), 70_000
    gateway.put(Body(content(3 * MIB)))

    async def read():
        async with await gateway.open(3 * MIB, start, start + 2 * MIB) as stream:
            await anext(stream)
            await stream.restart(position)
            return b"".join([piece async for piece in stream])

    assert asyncio.run(read()) == content(3 * MIB)[start + position : start + 2 * MIB]
    assert gateway.blobs.ranges == [(65552, 34 * 65552)]


def test_tampered_first_block_fails_before_the_response_starts():
    gateway = Gateway(STORED)
    gateway.put(Body(content(MIB)))
    gateway.blobs.written.append(gateway.blobs.written[0][::-1])

    with pytest.raises(Corruption):
        asyncio.run(gateway.open(MIB, 0, MIB))

"""Simulated clients that move money between accounts with transactions (P24).

An account is an object whose size is its balance, so one LIST page gives the total. The vault is a
multipart object that is renamed and copied, and must keep its bytes.
"""

from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from random import Random
from typing import TYPE_CHECKING, Final

from sos.base.errors import Corruption
from sos.base.limits import INLINE_BYTES_MAX
from sos.catalog.schema.commands import ListedPart
from sos.catalog.schema.model import (
    AccessKeyId,
    CopySourceCondition,
    Stored,
    WriteCondition,
)
from sos.catalog.schema.results import (
    ListedObject,
    Rejection,
    Result,
    Transacted,
    UploadCreated,
)
from sos.catalog.schema.transaction import CopyKey, DeleteKey, KeyCondition
from sos.service.encryption.key_requests import SSE_S3
from sos.service.objects.requests import CompleteRequest, CreateUploadRequest, ObjectRef, PutRequest
from sos.service.objects.transaction_requests import PutData, Step, TransactionRequest
from sos.service.objects.transactions import Commit
from tests.support.node_sim.recording import Refused
from tests.support.node_sim.workloads.clients import HEADERS, Body, body_of, bytes_of, etag_of

if TYPE_CHECKING:
    from sos.service.services import Services
    from tests.support.node_sim.workloads.clients import Clients
    from tests.support.raft_sim.world import World

BANK: Final = "bank"
_KEY: Final = AccessKeyId("AKROOT")
_ACCOUNTS: Final = tuple(f"account/{number}" for number in range(6))
_OPEN_ACCOUNTS: Final = 4  # The other names are free for renames.
_VAULTS: Final = ("vault/0", "vault/1", "vault/2")
_BALANCE: Final = 16_000  # Balances move to both sides of the limit for inline bodies.
_BALANCE_MIN: Final = 8  # ``body_of`` needs this many bytes.
_VAULT: Final = ((0, 17_000), (0, 100))
TOTAL: Final = _OPEN_ACCOUNTS * _BALANCE

Turn = Callable[["Services"], Awaitable[None]]


def total_of(sizes: dict[str, int]) -> int:
    return sum(size for key, size in sizes.items() if key in _ACCOUNTS)


def repeat(clients: Clients, world: World, draw: Random, turn: Turn, mean_s: float) -> None:
    """Run ``turn`` again and again, each time on a random gateway, until the clients stop."""

    def later(*_: object) -> None:
        world.at(draw.expovariate(1 / mean_s) * clients.slowdown, start)

    def start() -> None:
        if not clients.is_on:
            return
        gateway = clients.gateway(draw)
        if gateway is None:
            later()
            return
        cases = gateway.cases

        async def work():
            await turn(cases)
            return []

        clients.recorder.attempt(gateway, [], work, later)

    later()


class Bank:
    """Opens the accounts, and then runs concurrent tellers and an auditor."""

    def __init__(self, world: World, *, is_encrypted: bool) -> None:
        self._encryption = SSE_S3 if is_encrypted else None
        self._world = world
        self._draw = Random(f"{world.seed}/bank")
        self._wrong: list[str] = []
        self._bodies = 0

    async def open(self, cases: Services) -> Result:
        """Create the accounts and the vault. A repeated call has the same effect."""
        session, target = cases.sessions.internal(), ObjectRef(_KEY, BANK, _VAULTS[0])
        request = CreateUploadRequest(
            target, HEADERS, None, composite=False, encryption=self._encryption
        )
        created = await cases.uploads.create(session, request)
        if not isinstance(created, UploadCreated):
            return created
        upload = await cases.uploads.find(session, target, created.upload)
        parts = []
        for number, piece in enumerate(_VAULT, start=1):
            body = Body(body_of(*piece), 0.0, declares_length=True)
            await cases.uploads.put_part(
                session, target, upload, number, body, is_checksum_sent=False
            )
            parts.append(ListedPart(number=number, etag=etag_of(body_of(*piece))))
        complete = CompleteRequest(
            target=target,
            upload=created.upload,
            parts=tuple(parts),
            condition=WriteCondition(),
            checksum=None,
            composite=None,
            size_bytes=None,
        )
        if not isinstance(result := await cases.uploads.complete(session, complete), Stored):
            return result
        puts = [await self._write(cases, key, _BALANCE) for key in _ACCOUNTS[:_OPEN_ACCOUNTS]]
        return await self._commit(cases, puts, {})

    def start(self, clients: Clients) -> None:
        self._wrong = clients.recorder.wrong
        for turn in (self._transfer, self._transfer, self._transfer, self._rename, self._share):
            repeat(clients, self._world, self._draw, turn, 0.15)
        repeat(clients, self._world, self._draw, self._read_vault, 0.5)

    async def check(self, cases: Services) -> None:
        """Check the total and the vault once more, after the faults have ended."""
        await self._read_vault(cases, may_fail=False)

    async def _list(self, cases: Services) -> dict[str, ListedObject]:
        """Return one page that holds all accounts and vaults, and check it."""
        page = await cases.buckets.list_keys(
            cases.sessions.internal(), _KEY, BANK, prefix="", delimiter="", after="", limit=1000
        )
        if isinstance(page, Rejection):
            raise Refused(str(page))
        listed = {one.key: one for one in page.objects}
        sizes = {key: one.size_bytes for key, one in listed.items()}
        self._world.count("bank_listed")
        if total_of(sizes) != TOTAL or listed.keys().isdisjoint(_VAULTS):
            self._wrong.append(f"P24: a page lacks the vault or the total of {TOTAL}: {sizes}")
            raise Refused("the bank is broken")
        return listed

    async def _transfer(self, cases: Services) -> None:
        listed = await self._list(cases)
        payer, payee = self._draw.sample([key for key in listed if key in _ACCOUNTS], 2)
        amount = self._draw.randint(0, (listed[payer].size_bytes - _BALANCE_MIN) // 4)
        writes = [
            await self._write(cases, payer, listed[payer].size_bytes - amount),
            await self._write(cases, payee, listed[payee].size_bytes + amount),
        ]
        result = await self._commit(cases, writes, {key: listed[key] for key in (payer, payee)})
        self._world.count("transferred" if isinstance(result, Transacted) else "transfer_refused")

    async def _rename(self, cases: Services) -> None:
        listed = await self._list(cases)
        source = self._draw.choice([key for key in _ACCOUNTS if key in listed])
        key = self._draw.choice([key for key in _ACCOUNTS if key not in listed])
        await self._commit(cases, [CopyKey(key=key, source=source, is_move=True)], {key: None})

    async def _share(self, cases: Services) -> None:
        """Copy or move the vault, or delete a copy of it while another one exists."""
        listed = await self._list(cases)
        source = self._draw.choice([key for key in _VAULTS if key in listed])
        key = self._draw.choice([key for key in _VAULTS if key != source])
        operation = self._draw.choice(
            [
                CopyKey(key=key, source=source),
                CopyKey(key=key, source=source, is_move=True),
                DeleteKey(key=key),
            ]
        )
        if isinstance(await self._commit(cases, [operation], {source: listed[source]}), Transacted):
            self._world.count("parts_shared")

    async def _read_vault(self, cases: Services, *, may_fail: bool = True) -> None:
        listed, session = await self._list(cases), cases.sessions.internal()
        key = self._draw.choice([key for key in _VAULTS if key in listed])
        found = await cases.reader.find(session, ObjectRef(_KEY, BANK, key), with_body=True)
        if isinstance(found, Rejection) or found.record.is_marker:
            return
        found, read = cases.reader.unlock(found, None), None
        with suppress(Corruption):  # A fault can make every replica unreachable.
            chunks = cases.reader.read(session, found, 0, found.record.size_bytes)
            async with aclosing(chunks):
                read = b"".join([bytes(chunk) async for chunk in chunks])
        if read != bytes_of(_VAULT) and not (read is None and may_fail):
            self._wrong.append(f"P13: {key} has lost the bytes that it shares")

    async def _write(self, cases: Services, key: str, balance: int) -> PutData | CopyKey:
        """Return the operation that sets a balance. A large body is uploaded first, and moved."""
        self._bodies += 1
        data = body_of(self._bodies, balance)
        if balance <= INLINE_BYTES_MAX:
            return PutData(key=key, data=data, headers=HEADERS)
        staged = ObjectRef(_KEY, BANK, f"z/{self._bodies}")
        result = await cases.objects.put(
            cases.sessions.internal(),
            PutRequest(staged, HEADERS, encryption=self._encryption),
            Body(data, 0.0, declares_length=True),
        )
        if not isinstance(result, Stored):
            raise Refused(str(result))
        return CopyKey(key=key, source=staged.key, is_move=True)

    async def _commit(
        self, cases: Services, steps: list[Step], seen: dict[str, ListedObject | None]
    ) -> Result:
        """Perform ``steps`` if the keys in ``seen`` still have these ETags, or are absent."""
        absent = CopySourceCondition(if_none_match=("*",))
        conditions = tuple(
            KeyCondition(key, CopySourceCondition(if_match=(one.etag,)) if one else absent)
            for key, one in seen.items()
        )
        request = TransactionRequest(tuple(steps), conditions)
        commit = Commit(_KEY, BANK, request, None, self._encryption, may_be_large=False)
        try:
            return await cases.transactions.commit(cases.sessions.internal(), commit)
        except Corruption as error:
            self._wrong.append(f"P1: a source of {steps} is lost: {error}")
            raise Refused(str(error)) from error

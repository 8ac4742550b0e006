"""Accounts and access keys in the core of a simulated node."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from sos.admin.stores.keys import AccessKeys, KeyLimits
from tests.support.crash.calls import Run


def _ask[Answer](run: Run, ask: Callable[[AccessKeys], Coroutine[Any, Any, Answer]]) -> Answer:
    core = run.roles()[0].core
    assert core is not None
    keys = core.access_keys()
    assert keys is not None
    answers: list[Answer] = []

    async def note() -> None:
        answers.append(await ask(keys))

    core.loop.call_soon(lambda: core.loop.create_task(note()))
    run.until(lambda: bool(answers))
    return answers[0]


def test_a_rotated_key_stays_in_its_account(run: Run) -> None:
    """An account's name may equal the number of another account, here of the root account."""

    async def rotate(keys: AccessKeys) -> None:
        root = await keys.create_account("root")
        account = await keys.create_account(root.number)
        old = (await keys.create(KeyLimits(account=account.canonical_id))).access_key

        new = await keys.rotate(old)

        assert new is not None
        accounts = {row.access_key: row.account for row in await keys.list_keys("")}
        assert accounts[new.access_key] == accounts[old] == account.name
        assert [await keys.rotate(text) for text in ("", "x" * 5000)] == [None, None]

    _ask(run, rotate)


def test_keys_and_accounts_are_listed_in_pages(run: Run) -> None:
    """Listing thousands of keys at once would delay heartbeats, and the leader would be deposed."""

    async def fill(keys: AccessKeys) -> None:
        accounts = await asyncio.gather(*(keys.create_account(f"a{n}") for n in range(101)))
        made = await asyncio.gather(*(keys.create(KeyLimits(account=a.name)) for a in accounts))

        first = await keys.list_keys("")
        rest = await keys.list_keys(first[-1].access_key)
        assert (len(first), await keys.list_keys(rest[-1].access_key)) == (100, [])
        listed = [(row.access_key, row.account) for row in first + rest if not row.root]
        assert listed == sorted(
            (key.access_key, a.name) for key, a in zip(made, accounts, strict=True)
        )
        root, *some = await keys.list_accounts("")
        last = await keys.list_accounts(some[-1].number)
        assert (root.name, len(last)) == ("root", 1)
        assert some + last == sorted(accounts, key=lambda row: row.number)

    _ask(run, fill)

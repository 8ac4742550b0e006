"""The bank workload: transfers between accounts, and moves of objects, below one prefix.

An account is an object whose size encodes its balance, so one LIST page reads all balances
atomically. A parcel is a larger object that a single client moves from key to key. Every write has
a token and is retried until the store decides, so the final state is known exactly.
"""

import json
import secrets
import time
from base64 import b64encode
from collections.abc import Mapping, Sequence
from itertools import count

from msgspec import Struct

from sos.tools.checkers.prove.extensions.evidence import Evidence, Extension
from sos.tools.checkers.prove.extensions.replay import Change, Commit
from sos.tools.checkers.prove.extensions.session import (
    Request,
    Session,
    etag_in,
    is_denied,
    json_rows,
    status_of,
)
from sos.tools.checkers.prove.s3 import Entry, Outcome, Store

_ACCOUNTS = 6
_OPENING_BALANCE = 100
_TOTAL = _ACCOUNTS * _OPENING_BALANCE
_HEADER_BYTES = 32  # random, so that no ETag of an account repeats
_PARCEL_BYTES = 70_000  # too large for a store to keep with its metadata
_PART_BYTES_MIN = 5 * 1024 * 1024
_UPLOAD_TIMEOUT_S = 4.0  # per part, for the first attempt
_REPEAT_SHARE = 0.5  # the share of acknowledged transactions that are sent again

Operation = dict[str, str]


class RoundAbandoned(Exception):
    """The round cannot continue. The evidence has the violation or the failed request."""


class _Parcel(Struct, kw_only=True):
    name: str
    key: str
    etag: str
    body: bytes


def put_operation(key: str, body: bytes) -> Operation:
    return {"op": "put", "key": key, "data": b64encode(body).decode()}


def transaction(
    session: Session, operations: Sequence[Operation], conditions: Mapping[str, str]
) -> Request:
    """Return a transaction with a new token. ``conditions`` maps keys to their required ETags."""
    document = {
        "token": secrets.token_hex(16),
        "conditions": [{"key": key, "if_match": f'"{etag}"'} for key, etag in conditions.items()],
        "operations": operations,
    }
    body = json.dumps(document).encode()
    return lambda store: store.transact(session.count_sent(body))


class Bank:
    """The accounts and parcels of one round. Methods that send requests raise RoundAbandoned."""

    def __init__(self, prefix: str, evidence: Evidence) -> None:
        self.commits: list[Commit] = []
        self.uncertain_keys: set[str] = set()  # a single write to these has an unknown outcome
        self._prefix = prefix
        self._evidence = evidence
        self._serials = count(1)
        self._balances = {f"{prefix}account-{n}": _OPENING_BALANCE for n in range(_ACCOUNTS)}
        self._parcels: list[_Parcel] = []

    # --- writes ---
    async def open(self, session: Session, *, has_large_parcel: bool) -> None:
        """Upload the parcels. Then create the accounts and move the parcels in one transaction."""
        parts = [secrets.token_bytes(_PARCEL_BYTES)]
        plain_key, plain_etag = await self.write(session, parts[0])
        self._parcels.append(_Parcel(name="plain", key=plain_key, etag=plain_etag, body=parts[0]))
        if has_large_parcel:
            parts.insert(0, secrets.token_bytes(_PART_BYTES_MIN))
        key, etag = await self._upload(session, parts)
        self._parcels.append(_Parcel(name="multipart", key=key, etag=etag, body=b"".join(parts)))
        operations = [_account(key, balance) for key, balance in self._balances.items()]
        for parcel in self._parcels:
            source = parcel.key
            parcel.key = self._new_key(parcel.name)
            operations.append({"op": "move", "key": parcel.key, "from": source})
        if not (await self._commit(session, "the opening transaction", operations, {})).is_ok:
            raise RoundAbandoned

    async def transfer(self, session: Session) -> None:
        """Read all balances, and move a random amount between two accounts unless they changed."""
        entries = self._audit(session, await session.resolve(self._list))
        source, target = session.random.sample(list(self._balances), 2)
        balance = _balance(entries[source])
        amount = session.random.randint(min(1, balance), balance)
        amounts = {source: -amount, target: amount}
        operations = [_account(key, _balance(entries[key]) + by) for key, by in amounts.items()]
        conditions = {key: entries[key].etag for key in amounts}
        name = f"transfer {next(self._serials)}"
        if (await self._commit(session, name, operations, conditions)).is_ok:
            for key, by in amounts.items():
                self._balances[key] += by

    async def move(self, session: Session) -> None:
        """Give a parcel a new key with a move, with a copy and a delete, or with RenameObject."""
        parcel = session.random.choice(self._parcels)
        source = parcel.key
        key = self._new_key(parcel.name)
        method = session.random.choice(("move", "copy", "rename"))
        name = f"{method} {next(self._serials)}"
        if method == "rename":
            token = secrets.token_hex(16)
            called = time.monotonic()
            outcome = await session.resolve(lambda store: store.rename(source, key, token))
            if outcome.is_ok:
                self._record(name, called, [Change(key, parcel.etag), Change(source, None)], {})
        else:
            operations = [{"op": method, "key": key, "from": source}]
            if method == "copy":
                operations.append({"op": "delete", "key": source})
            outcome = await self._commit(session, name, operations, {source: parcel.etag})
        if outcome.is_ok:
            parcel.key = key
            self._evidence.answers[Extension.MOVE] += 1
        elif outcome.result or outcome.reason == "404 NoSuchKey":
            raise self._violation(
                Extension.MOVE,
                f"{session.endpoint} answered {name} with {status_of(outcome)}, although no "
                "other client writes its source",
            )
        else:
            raise RoundAbandoned

    async def write(self, session: Session, body: bytes) -> tuple[str, str]:
        """Store ``body`` with an ordinary PUT, and return its key and ETag.

        Each attempt has a new key, because a failed attempt may still take effect later.
        """
        key = ""
        called = time.monotonic()

        async def put(store: Store) -> Outcome:
            nonlocal key
            key = self._new_uncertain_key()
            return await store.put(key, session.count_sent(body))

        outcome = await session.resolve(put)
        return self._written(key, called, outcome)

    async def write_and_delete(self, session: Session) -> None:
        """Create and delete a key without a transaction, for the change feed."""
        key, _ = await self.write(session, b"temporary")
        called = time.monotonic()
        if (await session.send(lambda store: store.delete(key))).is_ok:
            self._record("a DELETE", called, [Change(key, None)], {})
        else:
            self.uncertain_keys.add(key)

    async def _upload(self, session: Session, parts: Sequence[bytes]) -> tuple[str, str]:
        """Like ``write``, with a multipart upload."""
        key = ""
        called = time.monotonic()

        async def upload(store: Store) -> Outcome:
            nonlocal key
            key = self._new_uncertain_key()
            if not (created := await store.create_upload(key)).is_ok:
                return created
            etags = []
            for number, body in enumerate(parts, 1):
                part = await store.put_part(key, created.text, number, session.count_sent(body))
                if not part.is_ok:
                    return part
                etags.append((number, part.etag))
            return await store.complete(key, created.text, tuple(etags))

        outcome = await session.resolve(upload, timeout_s=_UPLOAD_TIMEOUT_S * len(parts))
        return self._written(key, called, outcome)

    def _written(self, key: str, called: float, outcome: Outcome) -> tuple[str, str]:
        if not outcome.is_ok:
            raise RoundAbandoned
        self.uncertain_keys.remove(key)
        self._record("an upload", called, [Change(key, outcome.etag)], {})
        return key, outcome.etag

    async def _commit(
        self, session: Session, name: str, operations: Sequence[Operation],
        conditions: Mapping[str, str],
    ) -> Outcome:  # fmt: skip
        """Send a transaction until the store decides, and sometimes once more after a success."""
        request = transaction(session, operations, conditions)
        called = time.monotonic()
        outcome = await session.resolve(request)
        if outcome.result == "412" or outcome.reason == "404 NoSuchKey":
            return outcome
        if not outcome.is_ok:
            raise RoundAbandoned  # an earlier attempt may have taken effect
        results = json_rows(outcome, "results")
        if results is None or len(results) != len(operations):
            raise self._violation(Extension.TRANSACTION, f"{name} lacks a result per operation")
        changes = [
            Change(operation["from"], None) for operation in operations if operation["op"] == "move"
        ]
        changes += [
            Change(operation["key"], None if operation["op"] == "delete" else etag_in(result))
            for operation, result in zip(operations, results, strict=True)
        ]
        self._record(name, called, changes, conditions)
        if session.random.random() < _REPEAT_SHARE:
            repeat = await session.resolve(request)
            if is_denied(repeat):
                raise RoundAbandoned
            if json_rows(repeat, "results") != results:
                raise self._violation(
                    Extension.TOKEN,
                    f"{name} succeeded, but its retry through {session.endpoint} returned "
                    f"{'other results' if repeat.is_ok else status_of(repeat)}",
                )
            self._evidence.answers[Extension.TOKEN] += 1
        return outcome

    def _record(
        self, name: str, called: float, changes: Sequence[Change], conditions: Mapping[str, str]
    ) -> None:
        commit = Commit(
            name=name, changes=tuple(changes), conditions=conditions, called=called,
            returned=time.monotonic(),
        )  # fmt: skip
        self.commits.append(commit)

    def _new_key(self, kind: str) -> str:
        return f"{self._prefix}{kind}-{next(self._serials)}"

    def _new_uncertain_key(self) -> str:
        key = self._new_key("upload")
        self.uncertain_keys.add(key)
        return key

    # --- checks ---
    async def check_final_state(self, session: Session) -> dict[str, str]:
        """Check the balances and parcels after all writes. Returns the ETag of every key."""
        for store in session.stores:  # an endpoint that is down must not hold up the next round
            if (page := await session.send(self._list, store=store)).is_ok:
                self._check_final_page(session, page)
        page = await session.resolve(self._list)
        self._check_final_page(session, page)
        for parcel in self._parcels:
            await self._check_bytes(session, parcel)
        return {key: entry.etag for key, entry in page.entries.items()}

    def _check_final_page(self, session: Session, page: Outcome) -> None:
        entries = self._audit(session, page)
        balances = {key: _balance(entries[key]) for key in self._balances}
        if balances != self._balances:
            raise self._violation(
                Extension.TRANSACTION,
                f"{session.endpoint} lists the final balances {list(balances.values())}, but "
                f"the acknowledged transfers give {list(self._balances.values())}",
            )
        for commit in self.commits:
            for change in commit.changes:
                if change.etag is None and change.key in entries:
                    raise self._violation(
                        Extension.MOVE,
                        f"{session.endpoint} still lists keys that {commit.name} removed",
                    )

    async def _check_bytes(self, session: Session, parcel: _Parcel) -> None:
        read = await session.resolve(lambda store: store.get(parcel.key))
        if not read.result:
            raise RoundAbandoned
        if read.body != parcel.body:
            found = "other bytes" if read.is_ok else status_of(read)
            raise self._violation(
                Extension.MOVE,
                f"{session.endpoint} returned {found} for the moved {parcel.name} object",
            )

    async def _list(self, store: Store) -> Outcome:
        return await store.list_keys(self._prefix)

    def _audit(self, session: Session, page: Outcome) -> dict[str, Entry]:
        """Check the total in a listing of the bank, and that each parcel has one key."""
        if not page.is_ok or page.is_truncated:
            raise RoundAbandoned
        balances = [_balance(page.entries[key]) for key in self._balances if key in page.entries]
        if len(balances) != _ACCOUNTS or sum(balances) != _TOTAL or min(balances) < 0:
            raise self._violation(
                Extension.TRANSACTION,
                f"{session.endpoint} listed the balances {balances} with a total of "
                f"{sum(balances)}; expected {_ACCOUNTS} accounts with a total of {_TOTAL}",
            )
        for parcel in self._parcels:
            keys = [key for key in page.entries if key.startswith(self._prefix + parcel.name)]
            if len(keys) != 1:
                raise self._violation(
                    Extension.MOVE,
                    f"{session.endpoint} listed the {parcel.name} object under {len(keys)} keys",
                )
        self._evidence.answers[Extension.TRANSACTION] += 1
        return page.entries

    def _violation(self, extension: Extension, description: str) -> RoundAbandoned:
        self._evidence.violate(extension, description)
        return RoundAbandoned()


def _account(key: str, balance: int) -> Operation:
    return put_operation(key, secrets.token_bytes(_HEADER_BYTES) + bytes(balance))


def _balance(entry: Entry) -> int:
    return entry.size - _HEADER_BYTES

"""The routes that manage access keys and accounts."""

import re
from datetime import UTC, datetime
from typing import Final, cast

from msgspec import UNSET, to_builtins

from sos.admin.messages import ROOT_ACCOUNT, OperationFailed
from sos.admin.operations import keys as ops
from sos.admin.operations.declaration import NoArguments, Page
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call
from sos.admin.stores.keys import KeyChange, KeyLimits, KeyPair, KeyRow
from sos.base.errors import Conflict, NotFound
from sos.shared.dates import format_iso_ms

# Signature Version 4 separates the fields of a credential with the characters that are left out.
_IMPORTED_ID: Final = re.compile(r"[A-Za-z0-9._@+:~-]{3,128}")
_SECRET_CHARS: Final = range(8, 129)


@ROUTES.serves(ops.LIST_KEYS)
async def list_keys(call: Call, page: Page) -> ops.KeyPage:
    """Return one page of `keys`, without secrets. An empty page ends the listing.

    A user's key also has `user`, `active` and `has_policy`. `created` and `creator` are present
    where they were recorded.
    """
    rows = await call.stores.keys.list_keys(page.after)
    return ops.KeyPage(keys=[_key_document(row) for row in rows])


def _pair_document(pair: KeyPair) -> ops.KeyReply:
    return ops.KeyReply(access_key=pair.access_key, secret_key=pair.secret_key)


def _key_document(row: KeyRow) -> ops.KeyReply:
    """Return a key in the released JSON format, which omits the root account and no expiry."""
    document = to_builtins(row)
    del document["objects_only"], document["expires_ms"], document["is_expired"]
    document |= document.pop("managed") or {}
    if created_ms := document.pop("created_ms"):
        document["created"] = format_iso_ms(created_ms)
    if not row.creator:
        del document["creator"]
    if row.expires_ms:
        expires = datetime.fromtimestamp(row.expires_ms // 1000, UTC)
        document |= {"expires": f"{expires:%Y-%m-%dT%H:%M:%SZ}", "is_expired": row.is_expired}
    document["access"] = "read" if row.read_only else "write" if row.objects_only else "admin"
    if row.account == ROOT_ACCOUNT:
        del document["account"]
    return cast("ops.KeyReply", document)


@ROUTES.serves(ops.CREATE_KEY)
async def create_key(call: Call, key: ops.NewKey) -> ops.KeyReply:
    """Create an access key, and return its id and its secret.

    An import returns only the id. An id that is or was in use gives 409.
    """
    limits = KeyLimits(
        name=key.name,
        read_only=key.level == "read",
        objects_only=key.level == "write",
        buckets=key.buckets,
        prefixes=key.prefixes,
        account=key.account,
        lifetime_s=key.expires_s or 0,
    )
    if key.access_key is None or key.secret_key is None:
        pair = await call.stores.keys.create(limits, call.caller.title)
        reply = _pair_document(pair)
    else:
        pair = _imported_pair(key.access_key, key.secret_key, call)
        await call.stores.keys.import_pair(pair, limits, call.caller.title)
        reply = ops.KeyReply(access_key=pair.access_key)
    if key.buckets or key.prefixes:
        await _check_limits(call, pair.access_key)
    return reply


async def _check_limits(call: Call, access_key: str) -> None:
    identities = await call.stores.identities()
    call.notices.extend(await identities.effects.of_limits(access_key, call.caller))


def _imported_pair(access_key: str, secret: str, call: Call) -> KeyPair:
    """Validate a pair. Errors quote neither half, which may have been swapped."""
    if not _IMPORTED_ID.fullmatch(access_key):
        raise ValueError("an access key has 3 to 128 of A-Z, a-z, 0-9 and . _ @ + : ~ -")
    if len(secret) not in _SECRET_CHARS or not secret.isprintable():
        raise ValueError("a secret key is one line of 8 to 128 printable characters")
    if secret == call.stores.keys.root_key().secret_key:
        raise ValueError("this is the root secret key, which would give the key every right")
    return KeyPair(access_key, secret)


@ROUTES.serves(ops.LIMIT_KEY)
async def limit_key(call: Call, limits: ops.NewLimits) -> ops.KeyReply:
    """Change the limits of a key for all later requests on every node, and return the key.

    An omitted field stays as it is. An unknown or revoked key gives 404, and the root key 409.
    """
    change = KeyChange()
    if limits.name is not UNSET:
        ops.check_name(limits.name)
        change["name"] = limits.name
    if limits.access is not UNSET:
        ops.check_level(limits.access)
        change["read_only"] = limits.access == "read"
        change["objects_only"] = limits.access == "write"
    if limits.buckets is not UNSET:
        change["buckets"] = limits.buckets
    if limits.prefixes is not UNSET:
        change["prefixes"] = limits.prefixes
    row = await call.stores.keys.change_limits(limits.access_key, change)
    if change.keys() - {"name"} and (row.buckets or row.prefixes):
        await _check_limits(call, row.access_key)
    return _key_document(row)


@ROUTES.serves(ops.ROTATE_KEY)
async def rotate_key(call: Call, key: ops.ExistingKey) -> ops.KeyReply:
    """Create a key with the limits and the expiry time of an existing key, which stays valid.

    A user's key gives 409.
    """
    pair = await call.stores.keys.rotate(key.access_key, call.caller.title)
    if pair is None:
        message = f"no such access key that can be rotated: {key.access_key}"
        if key.access_key == call.stores.keys.root_key().access_key:
            message += " is the root key; `sos key rotate-root` replaces it"
        raise NotFound(message)
    return _pair_document(pair)


@ROUTES.serves(ops.REVOKE_KEY)
async def revoke_key(call: Call, key: ops.ExistingKey) -> ops.KeyReply:
    """Revoke an access key on every node. An unknown key gives 404."""
    is_root = key.access_key == call.stores.keys.root_key().access_key
    if is_root and call.caller.login is not None:
        raise OperationFailed(403, "only the root key may revoke the root key")
    if not await call.stores.keys.revoke(key.access_key):
        raise NotFound(f"no such access key: {key.access_key}")
    return ops.KeyReply(access_key=key.access_key, root=is_root)


@ROUTES.serves(ops.ROTATE_ROOT_KEY)
async def rotate_root_key(call: Call, _: NoArguments) -> ops.KeyReply:
    """Replace the root key and return the new one. Losing to a concurrent rotation gives 409."""
    pair = await call.stores.keys.rotate_root(
        call.caller.access_key or call.stores.keys.root_key().access_key
    )
    if pair is None:
        raise Conflict("another rotation of the root key came first")
    return _pair_document(pair)


@ROUTES.serves(ops.LIST_ACCOUNTS)
async def list_accounts(call: Call, page: Page) -> ops.AccountPage:
    """Return one page of `accounts`. An empty page ends the listing."""
    rows = await call.stores.keys.list_accounts(page.after)
    return ops.AccountPage(accounts=rows)


@ROUTES.serves(ops.CREATE_ACCOUNT)
async def create_account(call: Call, account: ops.NewAccount) -> ops.AccountRow:
    """Create an account and return it. An existing account is left unchanged."""
    return await call.stores.keys.create_account(account.name)

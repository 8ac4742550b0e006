"""The form of the access keys in ``ChangeIdentities``. Pure."""

from typing import Final

from sos.catalog.schema.fields import items, refuse, text
from sos.catalog.schema.layout import Computed, Layout
from sos.catalog.schema.model import AccessKeyRecord
from sos.catalog.schema.security.identities import (
    ChangeIdentities,
    account_or_root,
    stored_id,
    unique_id_from,
)


def _key_id(item: object) -> str:
    if stored_id(item).startswith("!"):  # ``signers`` reserves these ids.
        raise refuse("access key")
    return text(item)


_KEY_LAYOUT: Final = Layout(
    AccessKeyRecord,
    """access_key secret_key sealed_secret enabled created_ms name account read_only buckets
    prefixes objects_only expires_ms user active policy description v2: creator""",
    {
        "access_key": Computed(_key_id, lambda _, key: key.access_key),
        "account": Computed(account_or_root, lambda _, key: key.account),
        "user": Computed(lambda item: text(item) and unique_id_from(item), lambda _, key: key.user),
    },
)


def _keys_from(rows: object) -> tuple[AccessKeyRecord, ...]:
    return tuple(
        AccessKeyRecord(root=False, **_KEY_LAYOUT.decode(items(row))) for row in items(rows)
    )


def _keys_fields(_version: int, change: ChangeIdentities) -> object:
    return [_KEY_LAYOUT.encoder(2 if key.creator else 1)(key) for key in change.keys]


KEYS: Final = Computed(_keys_from, _keys_fields)

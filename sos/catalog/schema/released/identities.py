"""The versions of ``ChangeIdentities``, and the form of the access keys in it. Pure."""

from typing import Final

from sos.base.features import LEVEL_ENCODED_BODIES, LEVEL_TEAMS
from sos.catalog.schema.fields import items, refuse, text
from sos.catalog.schema.layout import Computed, Layout
from sos.catalog.schema.model import AccessKeyRecord
from sos.catalog.schema.security.identities import (
    LEVEL_16_POLICIES,
    ChangeIdentities,
    ProviderRecord,
    account_or_root,
    stored_id,
    unique_id_from,
)


def needs_level_16(change: ChangeIdentities) -> bool:
    """Return whether a node below level 16 would refuse or misread one of the records."""
    if any(map(_has_options, change.providers)):
        return True
    if any(seal.endings for seal in change.seals):
        return True
    if any(LEVEL_16_POLICIES.intersection(row.attached_policies) for row in change.identities):
        return True
    has_space = any(" " in key.access_key for key in change.keys)
    return has_space or change.content_level() >= LEVEL_ENCODED_BODIES


def _has_options(issuer: ProviderRecord) -> bool:
    return any(
        (issuer.internal_url, issuer.keys, issuer.allows_http, issuer.accepts_azp, issuer.grants)
    )


def needs_level_20(change: ChangeIdentities) -> bool:
    """Return whether a node below level 20 would refuse or misread one of the records."""
    for issuer in change.providers:
        if issuer.has_level_20_defaults or not issuer.matches_policy_names:
            return True
    return any(key.creator for key in change.keys) or change.content_level() >= LEVEL_TEAMS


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

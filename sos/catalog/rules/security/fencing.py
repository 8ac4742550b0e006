"""Checks a command's signer id against the catalog. Pure.

A change of access takes effect at its own log position, also for requests that began before it.
"""

from sos.catalog.rules.security.identity_reader import identity_state
from sos.catalog.rules.view import CatalogView
from sos.catalog.schema.model import ANONYMOUS, NOBODY, AccessKeyId, AccountId
from sos.catalog.schema.security.identity_tables import IDENTITIES
from sos.catalog.schema.security.signers import (
    NO_KEY,
    operator_account,
    parse_identity_id,
    plain_id,
    revised_id,
)


def account_of(view: CatalogView, access_key: AccessKeyId) -> AccountId | None:
    """Return the account that a signer acts in, or None if its key is not valid any more."""
    if access_key == ANONYMOUS:
        return NOBODY
    signer = parse_identity_id(access_key)
    if signer is not None and signer.access_key == NO_KEY:
        return signer.account
    key = view.access_key(plain_id(access_key))
    if key is None:
        return operator_account(access_key)
    if not key.is_usable:
        return None
    if signer is None:
        return key.account
    return signer.account if signer.incarnation == key.incarnation else None


def has_other_rights(view: CatalogView, access_key: AccessKeyId) -> bool:
    """Return whether a signer's limits or policies have changed since it was authorized."""
    key = view.access_key(plain_id(access_key))
    signer = parse_identity_id(access_key)
    if signer is None:
        return key is not None and (key.incarnation > 0 or revised_id(key) != access_key)
    if key is not None and key.revision != signer.key_revision:
        return True
    for unique_id, revision in signer.identities:
        identity = view.get(IDENTITIES, unique_id)
        if identity is None or identity.revision != revision:
            return True
    return signer.epoch != identity_state(view).epoch


def is_outdated_identity(view: CatalogView, access_key: AccessKeyId) -> bool:
    """Like ``has_other_rights``, for the rules that do not compare a standalone key's limits.

    Comparing those too would change the results of existing log entries.
    """
    key = view.access_key(plain_id(access_key))
    is_managed = key is not None and key.incarnation > 0
    is_identity = is_managed or parse_identity_id(access_key) is not None
    return is_identity and has_other_rights(view, access_key)

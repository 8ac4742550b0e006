"""The check that every command makes before it stores a wrapped data key. Pure."""

from __future__ import annotations

from sos.catalog.rules.view import CatalogView
from sos.catalog.schema.model import Encryption, EncryptionMode
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.tables import MASTER_KEYS


def master_key_refusal(view: CatalogView, encryption: Encryption | None) -> Rejection | None:
    """Reject a data key unless its master key is in use. Operators may destroy any other key."""
    if encryption is None or encryption.mode is not EncryptionMode.SSE_S3:
        return None
    state = view.get(MASTER_KEYS, None)
    if state is None or encryption.key_id not in state.key_ids:
        return Rejection.MASTER_KEY_NOT_IN_USE
    return None

"""The rules for master keys: adopting one, rewrapping, and checking a wrapped data key. Pure.

Apply never holds a key. The leader computes the new wrapped keys, and commands carry them.

Apply skips a row whose wrapped key has changed since the scan. The new secret of a webhook, a
mirror or an identity is accepted only under the current key, so such a write never makes another
pass necessary.

The formation record never changes, because new members build their catalogs from it. Its root
secret stays wrapped by the first key, which is not needed once that key is retired.
"""

from copy import replace

from sos.base.crypto.key_wrapping import WrappedKey
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.view import CatalogView, Decision, RewrapRows, SetMasterKeys
from sos.catalog.schema.commands import AdoptMasterKey, Position, RewrapKeys
from sos.catalog.schema.model import Encryption, EncryptionMode
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.security.master_keys import RETIRED_KEYS_KEPT, MasterKeyState
from sos.catalog.schema.tables import MASTER_KEYS


@rule_for(AdoptMasterKey)
def decide_adopt_master_key(
    view: CatalogView, command: AdoptMasterKey, position: Position
) -> Decision:
    """Change the current key and begin a pass. Of two concurrent changes only the first applies."""
    old = view.get(MASTER_KEYS, None)
    if command.replaces != ("" if old is None else old.current) or not command.key_id:
        return Decision(Done(existed=False))
    state = MasterKeyState(current=command.key_id, position=b"")
    if old is not None:
        if command.key_id in (*old.key_ids, *old.retired):
            return Decision(Done(existed=False))
        state = replace(state, previous=old.key_ids, retired=old.retired, step=old.step + 1)
    return Decision(Done(), [SetMasterKeys(state)])


@rule_for(RewrapKeys)
def decide_rewrap_keys(view: CatalogView, command: RewrapKeys, position: Position) -> Decision:
    """Store a batch and advance the pass. At its end, repeat it or retire the previous keys."""
    old = view.get(MASTER_KEYS, None)
    if old is None or old.position is None or old.step != command.step:
        return Decision(Done(existed=False))
    state = replace(
        old,
        step=old.step + 1,
        position=command.position,
        rows_scanned=old.rows_scanned + command.rows_scanned,
        rows_rewrapped=old.rows_rewrapped + len(command.rows),
    )
    if command.position is None and old.is_dirty:
        state = replace(state, position=b"", is_dirty=False, rows_scanned=0)
    elif command.position is None:
        retired = (*old.retired, *old.previous)[-RETIRED_KEYS_KEPT:]
        state = replace(state, previous=(), retired=retired)
    return Decision(Done(), [RewrapRows(old.current, command.rows), SetMasterKeys(state)])


def master_key_refusal(view: CatalogView, encryption: Encryption | None) -> Rejection | None:
    """Reject a data key unless its master key is in use. Operators may destroy any other key."""
    if encryption is None or encryption.mode is not EncryptionMode.SSE_S3:
        return None
    state = view.get(MASTER_KEYS, None)
    if state is None or encryption.key_id not in state.key_ids:
        return Rejection.MASTER_KEY_NOT_IN_USE
    return None


def secret_refusal(view: CatalogView, secret: WrappedKey) -> Rejection | None:
    """Accept only the current master key, so that a rewrapping pass cannot miss the secret."""
    state = view.get(MASTER_KEYS, None)
    is_current = secret.key_id == ("" if state is None else state.current)
    return None if is_current else Rejection.MASTER_KEY_NOT_IN_USE

"""The action that rotates the secret that seals session tokens. Pure."""

from __future__ import annotations

from itertools import pairwise
from typing import Final

from sos.catalog.schema.identities import TokenSeal
from sos.iam.declaration import On, action
from sos.iam.errors import LimitExceeded
from sos.iam.scope import Scope
from sos.iam.sts.messages import SESSION_S_MAX

SEALS_MAX: Final = 16
_KEPT_MS: Final = (SESSION_S_MAX + 86400) * 1000  # The extra day allows for clock skew.


@action("RotateTokenSeal", On.OPERATOR_ONLY)
def rotate_seal(scope: Scope, *, end_sessions: bool = False) -> None:
    """Seal new tokens with a new secret. Running sessions continue, unless they are ended."""
    seals = scope.draft.seals()
    new = TokenSeal(
        number=seals[-1].number + 1 if seals else 1,
        secret=scope.draft.wrap(scope.ids.random_bytes(32), scope.master_keys),
        created_ms=scope.now_ms,
    )
    scope.draft.put(new)
    for seal, successor in pairwise([*seals, new]):
        if end_sessions or successor.created_ms + _KEPT_MS < scope.now_ms:
            scope.draft.delete(seal)
    if len(scope.draft.seals()) > SEALS_MAX:
        raise LimitExceeded(
            message=f"Running sessions may still use {SEALS_MAX} seals. End them, or rotate later."
        )

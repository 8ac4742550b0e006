"""Issues temporary credentials, for STS and for the console's sign-in.

Only the first session of a cluster writes a log entry, which creates the token seal.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from sos.base.crypto.key_wrapping import KeyWrapper
from sos.base.errors import Unavailable
from sos.base.timing.clock import IdSource
from sos.catalog.rules.security.identity_draft import IdentityDraft
from sos.catalog.schema.model import AccountId
from sos.catalog.schema.security.identities import ChangeIdentities, TokenSeal
from sos.catalog.schema.security.master_keys import plain_secret
from sos.catalog.schema.security.signers import operator_id
from sos.catalog.store.reading.views import View
from sos.iam.directory import Catalog
from sos.s3.auth.session_endings import with_last_ending
from sos.s3.auth.session_token import KEY_ENTROPY_BYTES, SessionClaims, seal_token
from sos.shared.signer import Credentials

_SEAL_BYTES: Final = 32
_ATTEMPTS_MAX: Final = 4


class SessionIssuer:
    """Seals a session's claims under the cluster's current token seal."""

    def __init__(self, catalog: Catalog, master_keys: KeyWrapper, ids: IdSource) -> None:
        self._catalog = catalog
        self._master_keys = master_keys
        self._ids = ids

    async def issue(
        self, decide: Callable[[View], SessionClaims]
    ) -> tuple[SessionClaims, Credentials]:
        """Issue the session that ``decide`` returns. It may be called more than once.

        The decision and the seal come from one view, behind a read barrier. Raises: whatever
        ``decide`` raises, TokenTooLarge, Unavailable, OutcomeUnknown.
        """
        for _ in range(_ATTEMPTS_MAX):
            outcome = await self._catalog.read(partial(self._attempt, decide))
            if not isinstance(outcome, ChangeIdentities):
                return outcome
            # If another node's seal commits first, the next attempt uses that one.
            await self._catalog.propose(outcome)
        raise Unavailable("the token seal could not be created")

    def _attempt(
        self, decide: Callable[[View], SessionClaims], view: View
    ) -> tuple[SessionClaims, Credentials] | ChangeIdentities:
        """Return the session, or the command that creates the first seal."""
        claims = decide(view)
        draft = IdentityDraft(view)
        if seals := draft.seals():
            claims = with_last_ending(claims, seals[-1])
            seal = plain_secret(seals[-1].secret, self._master_keys)
            return claims, seal_token(claims, seal, self._ids.random_bytes(KEY_ENTROPY_BYTES))
        secret = draft.wrap(self._ids.random_bytes(_SEAL_BYTES), self._master_keys)
        draft.put(TokenSeal(number=1, secret=secret, created_ms=claims.issued_ms))
        return draft.command(operator_id(AccountId("")))

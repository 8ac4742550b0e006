"""The actions that end sessions, and rotate the secret that seals their tokens. Pure."""

from copy import replace
from itertools import pairwise
from typing import Annotated, Final

from msgspec import Meta

from sos.catalog.schema.security.identities import SessionEnding, TokenSeal
from sos.iam.declaration import USER, On, action
from sos.iam.errors import LimitExceeded
from sos.iam.scope import Scope
from sos.iam.sts.messages import SESSION_S_MAX
from sos.shared.iam_shapes import Arn, Name

SEALS_MAX: Final = 16
ENDINGS_MAX: Final = 500
_KEPT_MS: Final = (SESSION_S_MAX + 86400) * 1000  # The extra day allows for clock skew.


@action("RotateTokenSeal", On.OPERATOR_ONLY)
def rotate_seal(scope: Scope, *, end_sessions: bool = False) -> None:
    """Seal new tokens with a new secret. Running sessions continue, unless they are ended."""
    seals = scope.draft.seals()
    new = TokenSeal(
        number=seals[-1].number + 1 if seals else 1,
        secret=scope.draft.wrap(scope.ids.random_bytes(32), scope.master_keys),
        created_ms=scope.now_ms,
        endings=seals[-1].endings if seals else (),
        former_grants=seals[-1].former_grants if seals and not end_sessions else (),
    )
    scope.draft.put(new)
    for seal, successor in pairwise([*seals, new]):
        if end_sessions or successor.created_ms + _KEPT_MS < scope.now_ms:
            scope.draft.delete(seal)
        else:
            scope.draft.put(replace(seal, endings=(), former_grants=()))
    if len(scope.draft.seals()) > SEALS_MAX:
        raise LimitExceeded(
            message=f"Running sessions may still use {SEALS_MAX} seals. End them, or rotate later."
        )


@action("EndUserSessions", On.OPERATOR_ONLY, USER)
def end_user_sessions(scope: Scope, *, name: Name) -> None:
    """End the sessions and console logins that began with a user's keys. The keys stay valid."""
    _end_sessions(scope, scope.identity(USER, name).unique_id, "")


@action("EndSubjectSessions", On.OPERATOR_ONLY)
def end_subject_sessions(
    scope: Scope, *, provider_arn: Arn, subject: Annotated[str, Meta(min_length=1, max_length=255)]
) -> None:
    """End a provider's sessions that have this `sub`, `email` or `preferred_username`."""
    _end_sessions(scope, scope.provider(provider_arn).unique_id, subject)


def _end_sessions(scope: Scope, owner_id: str, subject: str) -> None:
    # A console login with an access key needs no seal, so there may be none to store the ending in.
    if not scope.draft.seals():
        rotate_seal(scope)
    seal = scope.draft.seals()[-1]
    ended_ms = max([scope.now_ms, *(ending.ended_ms + 1 for ending in seal.endings)])
    others = [
        ending
        for ending in seal.endings
        if (ending.owner_id, ending.subject) != (owner_id, subject)
    ]
    kept = [ending for ending in others if ending.ended_ms + _KEPT_MS >= scope.now_ms]
    if len(kept) >= ENDINGS_MAX:
        raise LimitExceeded(
            message=f"The sessions of {ENDINGS_MAX} people were ended in the last 8 days. End"
            " everyone's instead, with `sos session rotate-seal --end-sessions`."
        )
    scope.draft.put(replace(seal, endings=(*kept, SessionEnding(owner_id, subject, ended_ms))))

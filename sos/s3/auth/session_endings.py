"""Decides whether an administrator has ended a person's session. Pure.

An *ending* is an administrator's order to end one person's sessions. A token records the cluster's
newest ending at the time of its issue. Any later ending for that person invalidates the token, so
the result does not depend on the clocks of nodes.
"""

from collections.abc import Iterable, Mapping
from copy import replace
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from sos.catalog.rules.security.identity_reader import IdentityReader
    from sos.catalog.schema.security.identities import TokenSeal
    from sos.s3.auth.session_token import SessionClaims

LAST_ENDING: Final = "last ending"  # a key of a session's context, which no policy can name
ENDING_CLAIMS: Final = ("email", "preferred_username")  # Besides `sub`, these name a person.
_USER_INFO: Final = "user info "  # No policy can name a key with this prefix either.
_NAME_KEYS: Final = {prefix + claim for prefix in ("jwt:", _USER_INFO) for claim in ENDING_CLAIMS}


def context_of_user_info(names: Mapping[str, str]) -> dict[str, str]:
    """Return the keys that let an ending find a session by the names in an issuer's user info."""
    return {_USER_INFO + claim: names[claim] for claim in ENDING_CLAIMS if claim in names}


def ending_names(context: Iterable[tuple[str, str]]) -> set[str]:
    """Return the names, other than its subject, by which a session can be ended."""
    return {value.lower() for key, value in context if key in _NAME_KEYS}


def with_last_ending(claims: SessionClaims, newest: TokenSeal) -> SessionClaims:
    """Return the claims of a new session, to which no ending so far applies."""
    if not newest.endings:
        return claims
    context = dict(claims.context) | {LAST_ENDING: str(newest.endings[-1].ended_ms)}
    return replace(claims, context=tuple(context.items()))


def is_ended(reader: IdentityReader, claims: SessionClaims, user_id: str) -> bool:
    """Whether the session has been ended. ``user_id`` is the owner of its parent key, if any."""
    ended_ms = last_ended_ms(reader, claims.provider_id or user_id, claims.subject, claims.context)
    return ended_ms > int(dict(claims.context).get(LAST_ENDING, 0))


def last_ended_ms(
    reader: IdentityReader,
    owner_id: str,
    subject: str = "",
    context: Iterable[tuple[str, str]] = (),
) -> int:
    """Return when the sessions of a user, or of an issuer's subject, were last ended, or 0."""
    names = ending_names(context)
    times_ms = (
        ending.ended_ms
        for seal in reader.seals()
        for ending in seal.endings
        if ending.owner_id == owner_id
        and (ending.subject == subject or ending.subject.lower() in names)
    )
    return max(times_ms, default=0)

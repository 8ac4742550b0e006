"""The sessions of signed-in users, and the rate limit for signing in. Both are only in memory."""

import math
import secrets
from collections import Counter
from ipaddress import ip_network
from typing import Final

from msgspec import Struct, field

from sos.admin.console_messages import SESSION_S_MAX
from sos.base.text.redaction import repr_without
from sos.base.timing.clock import Clock
from sos.console.responses import ConsoleError
from sos.shared.signer import Credentials

SESSION_IDLE_S_MAX: Final = 2 * 3600
SESSIONS_MAX: Final = 1024
SIGN_IN_BURST: Final = 10
SIGN_IN_INTERVAL_S: Final = 6.0
CLIENTS_MAX: Final = 4096
_TOKEN_BYTES: Final = 32


def _new_token() -> str:
    return secrets.token_urlsafe(_TOKEN_BYTES)


class Session(Struct, kw_only=True, eq=False):
    """One login. The browser holds ``id`` in a cookie, and never holds the secret key."""

    credentials: Credentials
    owner: str  # the access key, or the person who has signed in through an issuer
    started_s: float
    used_s: float
    is_plain_key: bool = False  # known to be a key that no identity policy can ever restrict
    # When an administrator had last ended the user's sessions, as of the sign-in. It is 0 for
    # never, and None for a key that belongs to no user.
    sessions_ended_ms: int | None = None
    id: str = field(default_factory=_new_token)
    csrf_token: str = field(default_factory=_new_token)

    __repr__ = repr_without("id", "csrf_token")


class Sessions:
    """A bounded table of expiring sessions."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._by_id: dict[str, Session] = {}

    def start(self, credentials: Credentials, owner: str = "") -> Session:
        """Start a session. At the limit, the owner with the most sessions loses the idlest one."""
        self.remove_expired()
        if len(self._by_id) >= SESSIONS_MAX:
            sessions = self._by_id.values()
            counts = Counter(session.owner for session in sessions)
            self.end(min(sessions, key=lambda session: (-counts[session.owner], session.used_s)))
        now_s = self._clock.monotonic()
        owner = owner or credentials.access_key
        session = Session(credentials=credentials, owner=owner, started_s=now_s, used_s=now_s)
        self._by_id[session.id] = session
        return session

    def use(self, session_id: str) -> Session | None:
        """Return the session if it is open, and restart its idle time."""
        session = self._by_id.get(session_id)
        if session is None or not self.is_open(session):
            return None
        session.used_s = self._clock.monotonic()
        return session

    def is_open(self, session: Session) -> bool:
        ends_s = min(session.started_s + SESSION_S_MAX, session.used_s + SESSION_IDLE_S_MAX)
        return session.id in self._by_id and self._clock.monotonic() < ends_s

    def end(self, session: Session) -> None:
        self._by_id.pop(session.id, None)

    def remove_expired(self) -> None:
        self._by_id = {
            key: session for key, session in self._by_id.items() if self.is_open(session)
        }


class SignInLimit:
    """A token bucket of failed sign-ins for each client.

    An attempt takes its token before the key is checked, so concurrent attempts count too.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        # When each client's bucket is full again. The least recently seen client comes first.
        self._full_at_s: dict[str, float] = {}

    def take(self, address: str) -> None:
        """Count an attempt. Raises: ConsoleError, if the client has no token left."""
        client = _client_of(address)
        now_s = self._clock.monotonic()
        full_at_s = max(self._full_at_s.pop(client, now_s), now_s)
        self._full_at_s[client] = full_at_s  # Inserting it again moves the client to the end.
        wait_s = math.ceil(full_at_s - now_s - (SIGN_IN_BURST - 1) * SIGN_IN_INTERVAL_S)
        if wait_s > 0:
            raise ConsoleError(
                429,
                f"Too many failed sign-ins from your address. Try again in {wait_s} s.",
                headers={"Retry-After": str(wait_s)},
            )
        self._full_at_s[client] += SIGN_IN_INTERVAL_S
        if len(self._full_at_s) > CLIENTS_MAX:
            del self._full_at_s[next(iter(self._full_at_s))]

    def refund(self, address: str) -> None:
        """Return the token of an attempt that succeeded."""
        if (client := _client_of(address)) in self._full_at_s:
            self._full_at_s[client] -= SIGN_IN_INTERVAL_S


def _client_of(address: str) -> str:
    """Return an IPv4 address itself, or an IPv6 address's /64, within which a host can choose."""
    if ":" not in address or "." in address:
        return address
    return str(ip_network((address.partition("%")[0], 64), strict=False))

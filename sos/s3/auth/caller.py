"""The sender of a request: an access key or a session, with its rights in one catalog state."""

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from sos.catalog.schema.model import ANONYMOUS, NOBODY, AccessKeyId, AccessKeyRecord, AccountId
from sos.catalog.schema.security.identities import IdentityRecord
from sos.s3.access.limited_keys import is_limited
from sos.s3.access.principals.principal import Principal, principal_of
from sos.s3.access.readable_prefixes import ReadablePrefixes
from sos.s3.errors import ExpiredToken, InvalidAccessKeyId

if TYPE_CHECKING:
    from sos.s3.auth.session_token import SessionClaims


@dataclass(slots=True, kw_only=True, eq=False)
class Caller:
    """An authenticated access key or session, with its rights.

    ``sos.s3.auth.callers`` creates callers. Only ``valid_at`` and ``is_outdated`` change
    afterwards.
    """

    access_key: AccessKeyId  # as the request names it
    secret_key: str = field(repr=False)
    # The key whose limits apply: the caller's own, or its session's parent. A session without a
    # parent has a record without limits.
    key: AccessKeyRecord = field(repr=False)
    principal: Principal
    signer: AccessKeyId  # the fencing token for commands
    # Names the caller to the services, and scopes its saved results. It stays the same when the
    # rights change or a session is renewed.
    service_id: AccessKeyId
    user: IdentityRecord | None = None  # the owner of ``key``
    role: IdentityRecord | None = None
    session: SessionClaims | None = None
    seal_id: str = ""  # of the seal that opened the session's token
    valid_at: tuple[int, int] | None = None  # the position of the last view that confirmed this
    is_outdated: bool = False  # whether a view had other rights, or none

    # Derived once, because every request reads them.
    account: AccountId = field(init=False)
    is_plain: bool = field(init=False)  # a standalone key, without a session
    is_root: bool = field(init=False)  # the root key itself, without a session
    is_limited: bool = field(init=False)  # whether ``key`` has limits
    is_restricted: bool = field(init=False)
    readable_prefixes: ReadablePrefixes | None = field(init=False)  # of a restricted caller
    expires_ms: int = field(init=False)  # 0 for never
    log_fields: dict[str, str] = field(init=False)

    def __post_init__(self) -> None:
        key = self.key
        session = self.session
        self.account = self.principal.account
        self.is_plain = session is None and not key.incarnation
        self.is_root = self.is_plain and key.root
        self.is_limited = is_limited(key)
        self.is_restricted = self.principal.is_restricted
        self.readable_prefixes = ReadablePrefixes(self.principal) if self.is_restricted else None
        self.expires_ms = key.expires_ms
        names = {
            "user": self.user.name if self.user else "",
            "role": self.role.name if self.role else "",
        }
        if session is not None:
            self.expires_ms = min(session.expires_ms, key.expires_ms or session.expires_ms)
            names["session"] = session.name or self.access_key
            names["parent_access_key"] = session.parent_key
            names["subject"] = session.subject
        self.log_fields = {label: name for label, name in names.items() if name}

    @property
    def title(self) -> str:
        """A description of the caller that stays meaningful after its credentials are gone."""
        session = self.session
        if session is not None and self.role is not None:
            return f"role {self.role.name}/{session.subject or session.name}"
        if self.user is not None:
            return f"user {self.user.name}"
        if session is not None and session.subject:
            return f"person {session.subject}"
        return "root" if self.key.root else f"key {self.key.access_key}"

    def check_expiry(self, now_ms: int) -> None:
        """Refuse expired credentials. Raises: ExpiredToken, InvalidAccessKeyId."""
        if not self.expires_ms or now_ms < self.expires_ms:
            return
        if self.session is not None:
            raise ExpiredToken
        raise InvalidAccessKeyId(self.access_key, message="The access key has expired.")


def unlimited_key(access_key: AccessKeyId, account: AccountId) -> AccessKeyRecord:
    """Return the ``key`` of a caller that has none in the catalog."""
    return AccessKeyRecord(
        access_key=access_key,
        secret_key="",
        root=False,
        enabled=True,
        created_ms=0,
        account=account,
    )


ANONYMOUS_CALLER: Final = Caller(
    access_key=ANONYMOUS,
    secret_key="",
    key=unlimited_key(ANONYMOUS, NOBODY),
    principal=principal_of(NOBODY, ""),
    signer=ANONYMOUS,
    service_id=ANONYMOUS,
)

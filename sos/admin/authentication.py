"""Decides which credential signed an admin request, whether it is valid, and what it may do.

A node's catalog may be stale, so a read barrier precedes the decision. If no majority confirms the
barrier, the request fails as unavailable. A route can relax both rules in its ``AuthPolicy``.
"""

import enum
import hashlib
import hmac
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, ClassVar, Final

from msgspec import Struct

from sos.admin import directory_proof
from sos.admin.messages import Request
from sos.admin.operations.declaration import AuthPolicy, Barrier, DirectoryAccess
from sos.admin.signing import (
    ACCESS_KEY_HEADER,
    CHALLENGE_HEADER,
    Challenges,
    RequestSignature,
)
from sos.admin.stores.keys import AccessKeys
from sos.base.names.admin_actions import ADMINISTRATOR_POLICY, Admin
from sos.base.text.redaction import repr_without
from sos.catalog.schema.model import AccessKeyRecord
from sos.config.cluster_key import plain_key

if TYPE_CHECKING:  # The command line imports this module, and must not load the cluster.
    from sos.admin.stores.logins import ConsoleLogins
    from sos.s3.access.administration import Login

# Anyone can send a wrong signature, and a connection that waits for a barrier cannot be evicted.
_UNVERIFIED_WAITERS_MAX: Final = 8

_NOT_SIGNED: Final = "not signed with the root secret key, or its challenge is used up"
_UNKNOWN_SIGNER: Final = (
    "not signed with the root secret key: the secret is wrong, or `sos key rotate-root` has "
    "replaced it; DATA/root-keys on each node has the current one"
)
_UNKNOWN_KEY: Final = "the key, its secret or its token is wrong, or it is disabled or has expired"
_NO_READ_CREDENTIAL: Final = (
    "a credential is needed under --admin-auth all, for may-stop, and to read a loopback port "
    "under another name than localhost: send the admin token as `Authorization: Bearer TOKEN`, "
    "or sign the request with the root secret key, an administrator's key or the cluster key"
)
_REVOKED: Final = (
    "the root key {access_key} is revoked: `sos key rotate-root` makes a new one, with --data DIR "
    "of this node or with the cluster key"
)
_UNCONFIRMED: Final = (
    "members are missing or a disk is slow, so this node cannot check the root key: ask another "
    "node with --admin, or start the members that `sos status` shows as not reachable"
)


class Credential(enum.StrEnum):
    """The kind of secret that signed a request."""

    ROOT_KEY = "root-key"
    ACCESS_KEY = "access-key"
    CLUSTER_KEY = "cluster-key"
    DATA_DIRECTORY = "data-directory"


class Caller(Struct, frozen=True, kw_only=True):
    """The signer of a request. ``access_key`` is empty unless an access key signed."""

    credential: Credential
    proof: RequestSignature
    secret: str  # also seals the secrets in the request's body
    access_key: str = ""
    login: Login | None = None  # set exactly for ``Credential.ACCESS_KEY``

    __repr__ = repr_without("secret")

    @property
    def log_fields(self) -> dict[str, str]:
        """The fields that name a signer other than root in the audit log."""
        if self.login is None:
            return {}
        caller = self.login.caller
        return {
            "principal": caller.principal.arn,
            "access_key": self.access_key,
            **caller.log_fields,
        }

    @property
    def title(self) -> str:
        return "root" if self.login is None else self.login.caller.title

    def denial(self, needs: Admin | None) -> str:
        """Return why the signer lacks an action, or "". None stands for the rights of root."""
        if self.login is None:
            return ""
        if needs is None:
            return "only the root key may do this"
        if reason := self.login.denials[needs]:
            return f"this needs the permission {needs}, as in {ADMINISTRATOR_POLICY}: {reason}"
        return ""


class NotAuthenticated(Exception):
    """A request is refused. ``access_key`` is the root key that signed it, if that is known."""

    status: ClassVar[int]

    def __init__(self, message: str, access_key: str = "") -> None:
        super().__init__(message)
        self.access_key = access_key


class Forbidden(NotAuthenticated):
    """The request has no valid credential."""

    status = 403


class Unauthorized(NotAuthenticated):
    """A read of the node's state lacks the valid credential that it needs."""

    status = 401


class Unconfirmed(NotAuthenticated):
    """This node cannot currently determine whether the credential is valid."""

    status = 503


def has_token(request: Request, token: str) -> bool:
    """Whether the request carries ``token`` (RFC 6750 section 2.1). An empty one never matches."""
    scheme, _, given = request.headers.get("authorization", "").partition(" ")
    # Comparing digests hides the token's length too.
    digests = (hashlib.sha256(text.encode()).digest() for text in (given.strip(), token))
    return hmac.compare_digest(*digests) and scheme.lower() == "bearer" and bool(token)


def _verified(request: Request, secret: str) -> RequestSignature | None:
    return RequestSignature.verified(
        secret, method=request.method, path=request.path, headers=request.headers, body=request.body
    )


class AdminAuthenticator:
    """Authenticates the requests of one admin listener."""

    def __init__(
        self, challenges: Challenges, *, cluster_key: Callable[[], str], directory: str
    ) -> None:
        """``cluster_key`` returns the key in use, or "" on a single node that has none."""
        self._challenges = challenges
        self._cluster_key = cluster_key
        self._directory = directory
        self._unverified_waiters = 0

    async def authenticate(
        self, request: Request, policy: AuthPolicy, source: AccessKeys, logins: ConsoleLogins | None
    ) -> Caller:
        """Consume the request's challenge and return its signer. Raises: NotAuthenticated."""
        headers = request.headers
        if not self._challenges.is_open(headers.get(CHALLENGE_HEADER, "")):
            raise Forbidden(_NOT_SIGNED)
        caller = self._signer(request, policy, source.root_key(), logins)
        if caller is None:
            # The signer may be a new key that this node has not applied yet.
            await self._catch_up_for_unverified(source)
        elif policy.barrier is not Barrier.ON_LEADER:
            is_current = await source.catch_up()
            if not is_current and policy.barrier is Barrier.REQUIRED:
                raise Unconfirmed(_UNCONFIRMED, caller.access_key)
        caller = self._signer(request, policy, source.root_key(), logins)
        if caller is None:
            raise Forbidden(_UNKNOWN_KEY if ACCESS_KEY_HEADER in headers else _UNKNOWN_SIGNER)
        if not self._challenges.use(caller.proof.challenge):
            raise Forbidden(_NOT_SIGNED)
        return caller

    def authenticate_reader(
        self, request: Request, root: AccessKeyRecord | None, logins: ConsoleLogins | None
    ) -> Caller:
        """Consume the challenge of a read of the node's state, and return its signer.

        The state must be readable without a majority and before the cluster has formed. So there is
        no read barrier, and ``root`` may be unknown.

        Raises: Forbidden, also if the signer has no administrative permission.
        """
        caller = self._signer(request, AuthPolicy(accepts_cluster_key=True), root, logins)
        if caller is None or not self._challenges.use(caller.proof.challenge):
            raise Forbidden(_NO_READ_CREDENTIAL)
        has_any_permission = any(not caller.denial(action) for action in Admin)
        if not has_any_permission:
            raise Forbidden(_NO_READ_CREDENTIAL, caller.access_key)
        return caller

    async def _catch_up_for_unverified(self, source: AccessKeys) -> None:
        """Wait for a read barrier on behalf of an unknown signer. Raises: Unconfirmed."""
        if self._unverified_waiters >= _UNVERIFIED_WAITERS_MAX:
            raise Unconfirmed("too many requests with an unknown signature are waiting: try again")
        self._unverified_waiters += 1
        try:
            if not await source.catch_up():
                raise Unconfirmed(f"this node does not know that root secret key; {_UNCONFIRMED}")
        finally:
            self._unverified_waiters -= 1

    def _signer(
        self,
        request: Request,
        policy: AuthPolicy,
        root: AccessKeyRecord | None,
        logins: ConsoleLogins | None,
    ) -> Caller | None:
        """Return the signer, if it is known. Raises: Forbidden, if a revoked ``root`` signed."""
        for credential, secret in self._secrets(request, policy, root):
            proof = _verified(request, secret)
            if proof is None:
                continue
            if root is None or credential is not Credential.ROOT_KEY:
                return Caller(credential=credential, proof=proof, secret=secret)
            if not root.enabled:
                raise Forbidden(_REVOKED.format(access_key=root.access_key), root.access_key)
            return Caller(
                credential=credential, proof=proof, secret=secret, access_key=root.access_key
            )
        login = logins.named_by(request) if logins else None
        if login is None or (proof := _verified(request, login.caller.secret_key)) is None:
            return None
        return Caller(
            credential=Credential.ACCESS_KEY,
            proof=proof,
            secret=login.caller.secret_key,
            access_key=login.caller.access_key,
            login=login,
        )

    def _secrets(
        self, request: Request, policy: AuthPolicy, root: AccessKeyRecord | None
    ) -> Iterator[tuple[Credential, str]]:
        """Yield the secrets that may sign ``request``."""
        # The root secret is first, so that it is refused when revoked even if it equals the
        # cluster key.
        if root is not None:
            yield Credential.ROOT_KEY, root.secret_key
        if policy.accepts_cluster_key and (cluster_key := plain_key(self._cluster_key())):
            yield Credential.CLUSTER_KEY, cluster_key
        if policy.directory is DirectoryAccess.ALWAYS or (
            policy.directory is DirectoryAccess.IF_ROOT_REVOKED and root and not root.enabled
        ):
            challenge = request.headers[CHALLENGE_HEADER]
            if secret := directory_proof.read_secret(self._directory, challenge):
                yield Credential.DATA_DIRECTORY, secret

"""Decides which credential signed an admin request, and whether it is still valid.

A node's catalog may be stale, so a read barrier precedes the decision. Without a majority, the local
catalog decides who may list damaged objects, and all other requests are refused as unavailable.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol

from sos.admin import directory_proof
from sos.admin.proof import CHALLENGE_HEADER, SIGNATURE_HEADER, Challenges, Proof
from sos.config.cluster_key import plain_key

if TYPE_CHECKING:
    from sos.admin.http import Request
    from sos.catalog.schema.model import AccessKeyRecord

ROTATE_ROOT_PATH: Final = "/keys/rotate-root"
# Stands for the access key of a member change that the data directory signed. No key has this id.
DIRECTORY_SIGNER: Final = "!data-directory"
ROOT_REVOKED_WORDS: Final = "the root key is revoked"  # in a warning of the status
# Anyone can send a wrong signature, and a connection that waits for a barrier cannot be evicted.
_UNVERIFIED_WAITERS_MAX: Final = 8

_NOT_PROVED: Final = "not signed with the root secret key, or its challenge is used up"
_UNKNOWN_SIGNER: Final = (
    "not signed with the root secret key: the secret is wrong, or `sos key rotate-root` has "
    "replaced it; DATA/root-keys on each node has the current one"
)
_OLDER_CLIENT: Final = (
    "this `sos` is of an older release than the node: use the one that the node runs"
)
_REVOKED: Final = (
    "the root key {access_key} is revoked: `sos key rotate-root` makes a new one, with --data DIR "
    "of this node or with the cluster key"
)
_UNCONFIRMED: Final = (
    "no majority confirmed a leader, so this node cannot check the root key: ask another node with "
    "--admin, or start the members that `sos status` shows as not reachable"
)


class Credential(enum.StrEnum):
    """What signed a request. See ``Authenticator._secrets`` for where each is accepted."""

    ROOT_KEY = "root-key"
    CLUSTER_KEY = "cluster-key"
    DATA_DIRECTORY = "data-directory"


@dataclass(frozen=True, slots=True, kw_only=True)
class Caller:
    """The signer of a request. ``access_key`` is empty unless a root key signed."""

    credential: Credential
    proof: Proof
    access_key: str = ""


class NotAuthenticated(Exception):
    """A request is refused. ``access_key``: the root key that signed it, if that is known."""

    def __init__(self, message: str, access_key: str = "") -> None:
        super().__init__(message)
        self.access_key = access_key


class Forbidden(NotAuthenticated):
    """The request has no valid credential."""


class Unconfirmed(NotAuthenticated):
    """This node cannot tell now whether the credential is valid."""


class RootSource(Protocol):
    """Where the root key is looked up."""

    def root_key(self) -> AccessKeyRecord:
        """The root key in this node's catalog, which may be stale. Raises: Unavailable."""

    async def catch_up(self) -> bool:
        """Wait until the catalog has every acknowledged change. False: no majority answered."""


class Authenticator:
    """Authenticates the requests of one admin listener."""

    def __init__(self, challenges: Challenges, *, cluster_key: str, directory: str) -> None:
        """``cluster_key`` is empty on a single node that has none."""
        self._challenges = challenges
        self._cluster_key = plain_key(cluster_key)
        self._directory = directory
        self._unverified_waiters = 0

    async def authenticate(self, request: Request, source: RootSource) -> Caller:
        """Use up the request's challenge and return its signer. Raises: NotAuthenticated."""
        headers = request.headers
        if CHALLENGE_HEADER not in headers:
            raise Forbidden(_OLDER_CLIENT if SIGNATURE_HEADER in headers else _NOT_PROVED)
        if not self._challenges.is_open(headers[CHALLENGE_HEADER]):
            raise Forbidden(_NOT_PROVED)
        caller = self._signer(request, source.root_key())
        if caller is None:
            # The signer may be a new root key that this node has not applied yet.
            await self._catch_up_for_unverified(source)
        elif request.path != "/member":  # the leader checks the key again, after its own barrier
            is_current = await source.catch_up()
            if not is_current and request.path != "/damaged":
                raise Unconfirmed(_UNCONFIRMED, caller.access_key)
        caller = self._signer(request, source.root_key())
        if caller is None:
            raise Forbidden(_UNKNOWN_SIGNER)
        if not self._challenges.use(caller.proof.challenge):
            raise Forbidden(_NOT_PROVED)
        return caller

    async def _catch_up_for_unverified(self, source: RootSource) -> None:
        """Raises: Unconfirmed."""
        if self._unverified_waiters >= _UNVERIFIED_WAITERS_MAX:
            raise Unconfirmed("too many requests with an unknown signature are waiting: try again")
        self._unverified_waiters += 1
        try:
            if not await source.catch_up():
                raise Unconfirmed(f"this node does not know that root secret key; {_UNCONFIRMED}")
        finally:
            self._unverified_waiters -= 1

    def _signer(self, request: Request, root: AccessKeyRecord) -> Caller | None:
        """Raises: Forbidden, if ``root`` signed and is revoked."""
        for credential, secret in self._secrets(request, root):
            proof = Proof.verified(
                secret,
                method=request.method,
                path=request.path,
                headers=request.headers,
                body=request.body,
            )
            if proof is None:
                continue
            if credential is not Credential.ROOT_KEY:
                return Caller(credential=credential, proof=proof)
            if not root.enabled:
                raise Forbidden(_REVOKED.format(access_key=root.access_key), root.access_key)
            return Caller(credential=credential, proof=proof, access_key=root.access_key)
        return None

    def _secrets(self, request: Request, root: AccessKeyRecord) -> Iterator[tuple[Credential, str]]:
        """The secrets that may sign ``request``."""
        # First, so that a revoked root secret is refused even if it equals the cluster key.
        yield Credential.ROOT_KEY, root.secret_key
        is_rotation = (request.method, request.path) == ("POST", ROTATE_ROOT_PATH)
        # A lost member of an older release blocks the rotation, so its removal must not need one.
        is_rescue = (request.method, request.path) == ("POST", "/member") and not root.enabled
        if not (is_rotation or is_rescue):
            return
        if is_rotation and self._cluster_key:
            yield Credential.CLUSTER_KEY, self._cluster_key
        challenge = request.headers[CHALLENGE_HEADER]
        if secret := directory_proof.read_secret(self._directory, challenge):
            yield Credential.DATA_DIRECTORY, secret

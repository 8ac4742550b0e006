"""Resolves credentials to a ``Caller`` in a view, and keeps a caller up to date in later views.

A caller is current for exactly as long as apply would accept its signer id. Reads and writes thus
see a change of access at the same log position.
"""

import hmac

import msgspec

from sos.base.crypto.key_wrapping import KeyWrapper
from sos.base.timing.clock import Clock, SystemClock
from sos.catalog.rules.security.fencing import account_of, has_other_rights
from sos.catalog.rules.security.identity_reader import IdentityReader, identity_state
from sos.catalog.schema.model import AccessKeyId, AccessKeyRecord, AccountId
from sos.catalog.schema.security.identities import IdentityRecord
from sos.catalog.schema.security.identity_tables import TOKEN_SEALS
from sos.catalog.schema.security.master_keys import plain_secret, with_plain_secret
from sos.catalog.schema.security.signers import NO_KEY, identity_id, revised_id
from sos.catalog.store.reading.views import View
from sos.config.master_key import MasterKeys
from sos.s3.access.policy.context import context_of_session
from sos.s3.access.principals import stored_principals as principals
from sos.s3.access.principals.group_lockout import is_locked_out
from sos.s3.access.principals.principal import Principal, principal_of
from sos.s3.auth.caller import Caller, unlimited_key
from sos.s3.auth.session_endings import LAST_ENDING, is_ended
from sos.s3.auth.session_token import SessionClaims, SessionKind, open_token
from sos.s3.errors import InvalidAccessKeyId, InvalidToken, S3Error, SignatureDoesNotMatch
from sos.service.catalog_access.lookups import caller_id, managed_key_id


class Callers:
    """Resolves and refreshes callers.

    Its methods raise InvalidAccessKeyId or InvalidToken if the view does not accept the caller.

    ``refresh`` raises SignatureDoesNotMatch if the key now has another secret. Methods that
    decrypt a secret also raise MasterKeyUnavailable.
    """

    def __init__(self, master_keys: KeyWrapper | None = None, clock: Clock | None = None) -> None:
        self._master_keys = master_keys or MasterKeys()
        self._clock = clock or SystemClock()
        self._root_id = ""  # read on first use

    def find_key(self, view: View, access_key: str) -> Caller:
        """Return the caller that has the long-term key ``access_key``."""
        key = _usable_key(view, access_key)
        return self._key_caller(view, key, with_plain_secret(key, self._master_keys).secret_key)

    def find_session(self, view: View, access_key: str, sealed: bytes) -> Caller:
        """Return the caller that has the temporary key ``access_key`` and this decoded token."""
        for seal in reversed(IdentityReader(view).seals()):
            opened = open_token(sealed, access_key, plain_secret(seal.secret, self._master_keys))
            if opened is not None:
                return self._session_caller(view, AccessKeyId(access_key), *opened, seal.unique_id)
        raise InvalidToken(
            message="The provided token was not issued by this cluster for this access key, or all"
            " sessions have been ended since."
        )

    def refresh(self, view: View, caller: Caller) -> Caller:
        """Return ``caller`` if ``view`` gives it the same rights, or else its successor."""
        if caller.valid_at == view.position:
            return caller
        signer = caller.signer
        is_current = account_of(view, signer) is not None and not has_other_rights(view, signer)
        # The root key keeps its id when MINIO_ROOT_PASSWORD changes.
        if is_current and (not caller.is_root or view.access_key(caller.access_key) == caller.key):
            caller.valid_at = view.position
            return caller
        caller.is_outdated = True
        successor = self._successor(view, caller)
        if successor.expires_ms != caller.expires_ms:
            successor.check_expiry(self._clock.wall_ms())
        return successor

    def is_valid(self, view: View, caller: Caller) -> bool:
        try:
            self.refresh(view, caller)
        except S3Error:
            return False
        return True

    def principal_of_user(self, view: View, user: IdentityRecord) -> Principal:
        return principals.as_user(self._account(view, user.account), IdentityReader(view), user)

    def _successor(self, view: View, caller: Caller) -> Caller:
        if caller.session is not None:
            return self._session_caller(
                view, caller.access_key, caller.session, caller.secret_key, caller.seal_id
            )
        key = _usable_key(view, caller.access_key)
        if key.root or key.incarnation != caller.key.incarnation:
            # The request's signature is valid for a new key only if that has the same secret.
            secret_key = with_plain_secret(key, self._master_keys).secret_key
            if not hmac.compare_digest(secret_key.encode(), caller.secret_key.encode()):
                # A node that had not cached the caller would give this code too.
                raise SignatureDoesNotMatch(key.access_key, message="The secret key was replaced.")
            if not (key.root or key.incarnation) or key.account != caller.account:
                raise InvalidAccessKeyId(key.access_key, message="The access key was replaced.")
        return self._key_caller(view, key, caller.secret_key)

    def _key_caller(self, view: View, key: AccessKeyRecord, secret_key: str) -> Caller:
        principal = self._account(view, key.account)
        user = None
        signer = revised_id(key)
        service_id = key.access_key
        if key.user:
            user = IdentityReader(view).identity(key.user)
            if user is None or not user.enabled:
                raise InvalidAccessKeyId(key.access_key, message="The key's user is disabled.")
            principal = self.principal_of_user(view, user)
        if key.incarnation:
            signer = _signer(view, key.account, key, user)
            service_id = managed_key_id(key)
        return Caller(
            access_key=key.access_key,
            secret_key=secret_key,
            key=key,
            principal=principals.narrowed_by_key(principal, key),
            signer=signer,
            service_id=service_id,
            user=user,
            valid_at=view.position,
        )

    def _session_caller(
        self,
        view: View,
        access_key: AccessKeyId,
        claims: SessionClaims,
        secret_key: str,
        seal_id: str,
    ) -> Caller:
        reader = IdentityReader(view)
        if view.get(TOKEN_SEALS, seal_id) is None:
            raise _ended("the seal of its token was removed")
        parent = _parent_key(reader, claims) if claims.parent_key else None
        user = _enabled(reader, parent.user, "user") if parent and parent.user else None
        role = _enabled(reader, claims.role_id, "role") if claims.role_id else None
        if is_ended(reader, claims, user.unique_id if user else ""):
            raise _ended("an administrator ended the sessions of its owner")
        principal = self._account(view, claims.account)
        if role is not None:
            # A role's session has none of the user's policies, and so lacks the group's Deny.
            if user is not None and is_locked_out(reader, user):
                raise _ended("a group of its user is disabled")
            principal = principals.as_role(principal, reader, role, claims.name)
        elif claims.kind is SessionKind.SIGN_IN:
            principal = principals.as_signed_in(principal, reader, claims)
        else:
            assert parent is not None, "every other session has the rights of its key"
            if user is not None:
                principal = principals.as_user(principal, reader, user)
        if parent is not None:
            principal = principals.narrowed_by_key(principal, parent)
        context = context_of_session(claims.issued_ms, _issuer_url(reader, claims), claims.subject)
        principal = principal.with_context(dict(claims.context) | context)
        lasting = tuple(sorted(pair for pair in claims.context if pair[0] != LAST_ENDING))
        renewable = msgspec.structs.replace(
            claims, issued_ms=0, expires_ms=0, name="", context=lasting
        )
        return Caller(
            access_key=access_key,
            secret_key=secret_key,
            key=parent or unlimited_key(NO_KEY, claims.account),
            principal=principals.narrowed_by_session(principal, reader, claims),
            signer=_signer(view, claims.account, parent, user, role),
            service_id=caller_id(renewable),
            user=user,
            role=role,
            session=claims,
            seal_id=seal_id,
            valid_at=view.position,
        )

    def _account(self, view: View, account: AccountId) -> Principal:
        self._root_id = self._root_id or view.formation().owner_id
        return principal_of(account, self._root_id)


def _usable_key(view: View, access_key: str) -> AccessKeyRecord:
    key = view.access_key(AccessKeyId(access_key))
    if key is None or not key.is_usable:
        raise InvalidAccessKeyId(access_key)
    return key


def _parent_key(reader: IdentityReader, claims: SessionClaims) -> AccessKeyRecord:
    key = reader.access_key(claims.parent_key)
    if key is None or not key.is_usable or key.incarnation != claims.parent_incarnation:
        raise _ended("its access key was disabled, replaced or deleted")
    return key


def _enabled(reader: IdentityReader, unique_id: str, kind: str) -> IdentityRecord:
    record = reader.identity(unique_id)
    if record is None or not record.enabled:
        raise _ended(f"its {kind} was disabled or deleted")
    return record


def _issuer_url(reader: IdentityReader, claims: SessionClaims) -> str:
    if not claims.provider_id:
        return ""
    provider = reader.provider(claims.provider_id)
    if provider is None:
        raise _ended("its issuer was removed")
    if claims.kind is SessionKind.SIGN_IN and provider.sign_in is None:
        raise _ended("sign-in through its issuer was turned off")
    return provider.url


def _ended(cause: str) -> InvalidToken:
    return InvalidToken(message=f"The session has ended, because {cause}.")


def _signer(
    view: View, account: AccountId, key: AccessKeyRecord | None, *records: IdentityRecord | None
) -> AccessKeyId:
    return identity_id(account, key, filter(None, records), identity_state(view).epoch)

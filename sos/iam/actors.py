"""Who may manage identities: the operator, the root key, and identities with permission. Pure."""

from collections.abc import Mapping
from copy import replace
from typing import TYPE_CHECKING

from msgspec import Struct

from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.model import AccessKeyId, AccountId
from sos.catalog.schema.security.signers import operator_id
from sos.s3.access.decisions import decide
from sos.s3.errors import AccessDenied

if TYPE_CHECKING:
    from sos.catalog.store.reading.views import View
    from sos.s3.auth.caller import Caller
    from sos.s3.auth.callers import Callers


class Operator(Struct, frozen=True):
    """A client of the admin port, which may do anything in ``account``. "" is the root account."""

    account: AccountId
    log_fields: Mapping[str, str] = {}  # of a named administrator
    title: str = "root"  # as ``Caller.title``

    @property
    def signer(self) -> AccessKeyId:
        """The operator id, which commands carry in place of an access key."""
        return operator_id(self.account)


class SignedCaller(Struct, frozen=True):
    """A client of the S3 port. ``context`` holds the condition keys of its request."""

    caller: Caller
    callers: Callers
    context: Mapping[str, str] = {}

    @property
    def account(self) -> AccountId:
        return self.caller.account

    @property
    def signer(self) -> AccessKeyId:
        """The id that commands carry. Apply rejects it once the caller's rights have changed."""
        return self.caller.signer

    @property
    def title(self) -> str:
        return self.caller.title

    def refreshed(self, view: View) -> SignedCaller:
        """Return the caller with the rights that it has in ``view``. Raises: S3Error."""
        return replace(self, caller=self.callers.refresh(view, self.caller))

    def require(self, permission: str, resource: str, context: Mapping[str, str]) -> None:
        """Check the caller's policies. Raises: AccessDenied."""
        principal = self.caller.principal
        # A key without a user counts as its account's root principal, which the evaluator allows.
        if principal.policies is None and not self.caller.key.root:
            raise AccessDenied(
                message="Only the root key, and users and roles with iam: permissions, can call "
                "IAM. This access key belongs to no user."
            )
        decision = decide(principal, permission, resource, {**self.context, **context})
        if not decision.is_allowed:
            cause = "a policy denies it" if decision.is_explicit_deny else "no policy allows it"
            raise AccessDenied(
                message=f"{principal.arn} is not authorized to perform {permission}: {cause}."
            )

    def require_unnarrowed(self) -> None:
        """Refuse narrowed credentials, and sessions without a role. Raises: AccessDenied.

        Almost any change could lift a limit: a new key or trust policy, an attached policy, a tag
        that a condition reads, or a deleted Deny.
        """
        caller = self.caller
        key = self.caller.key
        has_limits = key.read_only or key.objects_only or key.buckets or key.prefixes
        if caller.principal.narrowing or has_limits:
            raise AccessDenied(
                message="Credentials that are narrowed by a session policy, or by a key's policy "
                "or limits, cannot change identities."
            )
        if caller.session is not None and caller.role is None:
            raise AccessDenied(
                message="A session without a role cannot change identities. Use an access key, or "
                "assume a role."
            )

    def check_own_identity_unchanged(self, draft: IdentityReader) -> None:
        """Keep credentials that expire from changing their user or role. Raises: AccessDenied."""
        if not self.caller.expires_ms:
            return
        stored = IdentityReader(draft.view)
        for own in filter(None, (self.caller.user, self.caller.role)):
            before, after = (
                (reader.identity(own.unique_id), reader.keys_of(own.account, own.unique_id))
                for reader in (stored, draft)
            )
            if before != after:
                raise AccessDenied(
                    message="Credentials that expire cannot change their own "
                    f"{own.kind.name.lower()} {own.name}. Use a permanent key."
                )


Actor = Operator | SignedCaller

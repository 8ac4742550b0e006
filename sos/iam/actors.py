"""Who may manage identities: the operator, the root key, and identities with permission. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from sos.catalog.schema.model import AccessKeyId, AccountId
from sos.catalog.schema.signers import operator_id
from sos.catalog.store.views import View
from sos.s3.access.decisions import decide
from sos.s3.auth.caller import Caller
from sos.s3.auth.callers import Callers
from sos.s3.errors import AccessDenied


@dataclass(frozen=True, slots=True)
class Operator:
    """A client of the admin port, which may do anything in ``account``. "" is the root account."""

    account: AccountId

    @property
    def signer(self) -> AccessKeyId:
        return operator_id(self.account)


@dataclass(frozen=True, slots=True)
class SignedCaller:
    """A client of the S3 port. ``context`` holds the condition keys of its request."""

    caller: Caller
    callers: Callers
    context: Mapping[str, str] = field(default_factory=dict)

    @property
    def account(self) -> AccountId:
        return self.caller.account

    @property
    def signer(self) -> AccessKeyId:
        return self.caller.signer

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

    def require_permanent_key(self) -> None:
        """Refuse credentials that are limited in time or in scope. Raises: AccessDenied.

        Almost any change could lift such a limit: a new key or trust policy, an attached policy,
        a tag that a condition reads, or a deleted Deny.
        """
        key = self.caller.key
        has_limits = key.read_only or key.objects_only or key.buckets or key.prefixes
        if self.caller.session is not None or key.expires_ms or key.policy or has_limits:
            raise AccessDenied(
                message="Temporary credentials, and keys with an expiry time, a policy or limits "
                "of their own, cannot change identities. Use a permanent key."
            )


Actor = Operator | SignedCaller

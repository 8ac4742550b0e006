"""What an IAM action works on: one account in one view, with the changes staged so far. Pure."""

from base64 import b32encode
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final
from urllib.parse import quote

from msgspec import Struct

from sos.base.crypto.key_wrapping import KeyWrapper
from sos.base.timing.clock import IdSource
from sos.catalog.rules.security.identity_draft import IdentityDraft
from sos.catalog.schema.model import AccountId, account_number
from sos.catalog.schema.security.identities import (
    LEVEL_16_POLICIES,
    IdentityKind,
    IdentityRecord,
    PolicyRecord,
    PolicyVersion,
    ProviderRecord,
)
from sos.iam.actors import Actor, Operator, SignedCaller
from sos.iam.errors import InvalidInput, LimitExceeded, MalformedPolicyDocument, NoSuchEntity
from sos.s3.access.policy.builtin import BUILTIN_POLICIES
from sos.s3.access.policy.ineffective import refuse_mistakes
from sos.s3.access.policy.model import PolicyKind
from sos.s3.access.policy.parser import parse_policy
from sos.s3.errors import MalformedPolicy, PolicyTooLarge
from sos.shared.oidc import issuer_url

if TYPE_CHECKING:
    from sos.catalog.store.reading.views import View

# The built-in policies in the form of managed policies, by id.
BUILTIN_RECORDS: Final = {
    name: PolicyRecord(
        unique_id=name,
        account=AccountId(""),
        name=name,
        created_ms=0,
        versions=(PolicyVersion(number=1, document=document, created_ms=0),),
    )
    for name, document in BUILTIN_POLICIES.items()
}
_BUILTIN_BY_NAME: Final = {record.name.lower(): record for record in BUILTIN_RECORDS.values()}


def noun(kind: IdentityKind) -> str:
    return kind.name.lower()


@contextmanager
def policy_errors() -> Iterator[None]:
    """Give the policy parser's errors the codes of IAM."""
    try:
        yield
    except PolicyTooLarge as error:
        raise LimitExceeded(message=error.message) from error
    except MalformedPolicy as error:
        raise MalformedPolicyDocument(message=error.message) from error


class Scope(Struct, frozen=True, kw_only=True):
    """The account, view and staged changes of one attempt.

    A ``find_`` method returns None where the method without that prefix raises NoSuchEntity.
    """

    actor: Actor
    view: View
    draft: IdentityDraft
    now_ms: int
    ids: IdSource
    master_keys: KeyWrapper
    is_import: bool = False  # An imported policy keeps its mistakes, which the import reports.

    @property
    def account(self) -> AccountId:
        return self.actor.account

    @property
    def account_number(self) -> str:
        return account_number(self.account or AccountId(self.view.formation().owner_id))

    @property
    def is_operator(self) -> bool:
        return isinstance(self.actor, Operator)

    def require(self, action: str, resource: str, context: Mapping[str, str] | None = None) -> None:
        """Check that the actor may perform the IAM ``action``. Raises: AccessDenied."""
        if isinstance(self.actor, SignedCaller):
            self.actor.require(f"iam:{action}", resource, context or {})

    def checked_policy(self, document: str, previous: str = "") -> str:
        """Validate and return an identity policy that replaces ``previous``. Raises: S3Error."""
        with policy_errors():
            policy = parse_policy(document, PolicyKind.IDENTITY)
            if not self.is_import:
                # Released commands accept a repeated Sid. Only the IAM API follows AWS.
                refuse_mistakes(policy, document, previous, needs_unique_sids=not self.is_operator)
        return document

    def new_id(self, prefix: str) -> str:
        """Return a unique id in AWS's format, with 85 random bits."""
        return prefix + b32encode(self.ids.random_bytes(11)).decode()[:17]

    def shown(self, document: str) -> str:
        """Return a policy document for a result. The IAM API URL-encodes it."""
        return document if self.is_operator else quote(document, safe="")

    def arn(self, resource: str) -> str:
        return f"arn:aws:iam::{self.account_number}:{resource}"

    def arn_of(self, record: IdentityRecord | PolicyRecord | ProviderRecord) -> str:
        if isinstance(record, IdentityRecord):
            return self.arn(f"{noun(record.kind)}{record.path}{record.name}")
        if isinstance(record, ProviderRecord):
            return self.arn(f"oidc-provider/{record.name}")
        if record.unique_id in BUILTIN_RECORDS:
            return f"arn:aws:iam::aws:policy/{record.name}"
        return self.arn(f"policy{record.path}{record.name}")

    # --- lookups ----------------------------------------------------------------------------------
    def find_identity(self, kind: IdentityKind, name: str) -> IdentityRecord | None:
        """Find a user, group or role. An empty name stands for the calling user."""
        if not name and isinstance(self.actor, SignedCaller):
            caller = self.actor.caller
            name = caller.user.name if caller.user and not caller.role else ""
        return self.draft.identity_named(self.account, kind, name)

    def identity(self, kind: IdentityKind, name: str) -> IdentityRecord:
        if (record := self.find_identity(kind, name)) is not None:
            return record
        if not name:
            raise InvalidInput(message="UserName is required, because the caller is not a user.")
        raise NoSuchEntity(message=f"The {noun(kind)} {name} does not exist.")

    def find_policy_named(self, name: str) -> PolicyRecord | None:
        """Return the policy that has this name.

        The built-in policies of level 16 reserve no name.
        """
        builtin = _BUILTIN_BY_NAME.get(name.lower())
        if builtin is not None and builtin.name not in LEVEL_16_POLICIES:
            return builtin
        return self.draft.policy_named(self.account, name)

    def find_policy(self, arn: str) -> PolicyRecord | None:
        """Find a policy by its ARN. The operator can give a name instead."""
        if self.is_operator and not arn.startswith("arn:"):
            return self.find_policy_named(arn) or _BUILTIN_BY_NAME.get(arn.lower())
        name = arn.rpartition("/")[2]
        named = filter(None, (self.find_policy_named(name), _BUILTIN_BY_NAME.get(name.lower())))
        return next(
            (record for record in named if self.arn_of(record).lower() == arn.lower()), None
        )

    def policy(self, arn: str) -> PolicyRecord:
        if (record := self.find_policy(arn)) is None:
            raise NoSuchEntity(message=f"The policy {arn} does not exist.")
        return record

    def own_policy(self, arn: str) -> PolicyRecord:
        """Return a policy that can be changed."""
        record = self.policy(arn)
        if record.unique_id in BUILTIN_RECORDS:
            raise InvalidInput(message=f"The built-in policy {record.name} cannot be changed.")
        return record

    def provider(self, arn: str) -> ProviderRecord:
        """Return the provider with this ARN. The operator can give a URL instead."""
        url = arn.removeprefix(self.arn("oidc-provider/"))
        record = self.draft.provider_named(url.rstrip("/"))
        record = record or self.draft.provider_named(issuer_url(url))
        if record is None or not (self.is_operator or self.arn_of(record) == arn):
            raise NoSuchEntity(message=f"The OpenID Connect provider {arn} does not exist.")
        return record

    # A purged group or policy leaves its id in other records, so these two skip unknown ids.
    def groups_of(self, user: IdentityRecord) -> list[IdentityRecord]:
        return [group for group in map(self.draft.identity, user.groups) if group is not None]

    def policies_of(self, record: IdentityRecord) -> list[PolicyRecord]:
        found = (
            BUILTIN_RECORDS.get(unique_id) or self.draft.policy(unique_id)
            for unique_id in record.attached_policies
        )
        return [policy for policy in found if policy is not None]

"""The sender of a request as policies see it: an account, a user or a role session. Pure."""

from collections.abc import Iterable, Mapping
from copy import replace
from functools import cached_property, lru_cache

from msgspec import Struct

from sos.catalog.schema.model import NOBODY, AccountId, account_number
from sos.catalog.schema.security.condition_keys import PRINCIPAL_TAG_PREFIX, RESTRICTING
from sos.s3.access.policy.model import S3_SCOPE, KmsDeny, Policy, PolicyRequest

_Tags = Iterable[tuple[str, str]]


class Principal(Struct, frozen=True, dict=True):
    """A principal, with the policies that it brings to every request."""

    account: AccountId
    names: frozenset[str]  # the account's ids in policies and ACLs; anonymous has none
    number: str = ""
    identity_id: str = ""  # the unique id of the user or role
    policies: tuple[Policy, ...] | None = None  # None for the account itself, which needs none
    narrowing: tuple[Policy, ...] = ()  # of the key and the session; each must allow a request
    context: Mapping[str, str] = {}  # the principal's condition keys

    def as_user(
        self, *, unique_id: str, arn: str, name: str, policies: Iterable[Policy], tags: _Tags = ()
    ) -> Principal:
        """Return a user of this account. ``policies`` include those of the user's groups."""
        keys = {"aws:principaltype": "User", "aws:userid": unique_id, "aws:username": name}
        return self._as_identity(unique_id, arn, policies, tags).with_context(keys)

    def as_role(
        self,
        *,
        unique_id: str,
        arn: str,
        session_name: str,
        policies: Iterable[Policy],
        tags: _Tags = (),
    ) -> Principal:
        """Return a session of this account's role ``arn``."""
        keys = {"aws:principaltype": "AssumedRole", "aws:userid": f"{unique_id}:{session_name}"}
        return self._as_identity(unique_id, arn, policies, tags).with_context(keys)

    def _as_identity(
        self, unique_id: str, arn: str, policies: Iterable[Policy], tags: _Tags
    ) -> Principal:
        assert unique_id, "an identity without an id would pass as its account"
        keys = {f"{PRINCIPAL_TAG_PREFIX}{key.lower()}": value for key, value in tags}
        context = {**self.context, **keys, "aws:principalarn": arn}
        return replace(self, identity_id=unique_id, policies=tuple(policies), context=context)

    def narrowed(self, policy: Policy) -> Principal:
        """Return this principal, limited to what ``policy`` also allows."""
        return replace(self, narrowing=(*self.narrowing, policy))

    def with_context(self, keys: Mapping[str, str]) -> Principal:
        return replace(self, context={**self.context, **keys})

    def request(
        self, action: str, resource: str, context: Mapping[str, str], scope: str = S3_SCOPE
    ) -> PolicyRequest:
        """Return this principal's request, with its own condition keys added to ``context``."""
        context = {**context, **self.context} if context else self.context
        return PolicyRequest(
            self.names, action, resource, context, self.identity_id, scope, self._restricting
        )

    @cached_property
    def _restricting(self) -> Mapping[str, str]:
        keys = (key for key in self.context if key.startswith(RESTRICTING))
        return {key.removeprefix(RESTRICTING): self.context[key] for key in keys}

    @cached_property
    def fixed_context(self) -> Mapping[str, str]:
        """The principal's keys that have the same value for an Allow and for a Deny."""
        return {key: value for key, value in self.context.items() if key not in self._restricting}

    @property
    def arn(self) -> str:
        return self.context.get("aws:principalarn", "")

    @cached_property
    def is_restricted(self) -> bool:
        """Whether the principal may have fewer rights than its account."""
        return self.policies is not None or self.narrowing != ()

    @cached_property
    def condition_keys(self) -> frozenset[str]:
        return frozenset().union(*(policy.condition_keys for policy in self._all_policies))

    @cached_property
    def needs_request_context(self) -> bool:
        """Whether the principal's policies use a condition key that is not its own."""
        return not self.condition_keys <= self.context.keys()

    @cached_property
    def uses_object_tags(self) -> bool:
        return any(policy.uses_object_tags for policy in self._all_policies)

    @cached_property
    def uses_document_keys(self) -> bool:
        return any(policy.uses_document_keys for policy in self._all_policies)

    @cached_property
    def kms_denies(self) -> tuple[KmsDeny, ...]:
        return tuple([deny for policy in self._all_policies for deny in policy.kms_denies])

    @cached_property
    def slashless(self) -> Principal | None:
        """The principal in a bucket that drops leading slashes, if its rights differ there."""
        if not any(policy.has_slash_denies for policy in self._all_policies):
            return None
        return replace(
            self,
            policies=self.policies and tuple(policy.slashless() for policy in self.policies),
            narrowing=tuple(policy.slashless() for policy in self.narrowing),
        )

    @property
    def _all_policies(self) -> tuple[Policy, ...]:
        return (*(self.policies or ()), *self.narrowing)


@lru_cache(maxsize=1024)
def principal_of(account: AccountId, root_id: str) -> Principal:
    """Return the principal for ``account``. ``root_id`` is the root account's canonical id."""
    if account == NOBODY:
        return Principal(account, frozenset(), context={"aws:principaltype": "Anonymous"})
    canonical = AccountId(account or root_id)
    number = account_number(canonical)
    context = {
        "aws:principaltype": "Account",
        "aws:principalaccount": number,
        "aws:principalarn": f"arn:aws:iam::{number}:root",
        "aws:userid": number,
    }
    return Principal(account, frozenset({canonical, number}), number, context=context)

"""Evaluates one permission against a bucket's policy, ACLs and public access block. Pure.

The bucket's owner is allowed unless the policy denies it. Other accounts need a grant from the
policy or an ACL (S3 User Guide, How Amazon S3 authorizes a request). The restrictions of an access
key are checked separately.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING, Final, NamedTuple

from sos.base.errors import NotAllowed
from sos.catalog.schema.model import NOBODY, ROOT_ACCOUNT, AccountId, account_number
from sos.s3.access.acl import (
    ALL_USERS,
    AUTHENTICATED_USERS,
    BUCKET_OWNER,
    NO_OP_ACLS,
    OWNER_ONLY_ACLS,
    PRIVATE,
    acl_allows,
    is_public,
)
from sos.s3.access.actions import LIST, POLICY_ACTIONS, Permission
from sos.s3.access.bucket_settings import (
    Ownership,
    PublicAccessBlock,
    acls_disabled,
    public_access_blocked,
)
from sos.s3.access.policy import Effect, Policy, PolicyRequest
from sos.s3.errors import AccessDenied, MethodNotAllowed

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from sos.catalog.schema.model import ObjectRecord
    from sos.catalog.schema.results import ListedObject
    from sos.s3.errors import S3Error


_LISTING_KEYS: Final = frozenset({"s3:prefix", "s3:delimiter", "s3:max-keys"})
_FOLDERS_MAX: Final = 8  # each costs one evaluation of the policy


class BucketRules(NamedTuple):
    """All access settings of a bucket at one access epoch."""

    name: str
    owner: AccountId
    policy: Policy | None
    ownership: Ownership
    block: PublicAccessBlock
    acl: str

    @property
    def has_acls(self) -> bool:
        return self.ownership is not Ownership.ENFORCED


class Principal(NamedTuple):
    """The account that sent a request. ``names`` are its ids in policies; anonymous has none."""

    account: AccountId
    names: frozenset[str]
    number: str = ""


def principal_of(account: AccountId, root_id: str) -> Principal:
    """Return the principal for ``account``. ``root_id`` is the root account's canonical id."""
    if account == NOBODY:
        return Principal(account, frozenset())
    canonical = AccountId(account or root_id)
    number = account_number(canonical)
    return Principal(account, frozenset({canonical, number}), number)


class Grant(Enum):
    """The reason why a request is allowed."""

    OWNER = auto()  # the principal owns the bucket
    POLICY = auto()
    ACL = auto()


def may(
    principal: Principal,
    rules: BucketRules,
    permission: Permission,
    context: Mapping[str, str],
    record: ObjectRecord | None = None,
) -> bool:
    """Whether ``principal`` has ``permission``. ``record`` is the object, if it exists."""
    return find_grant(principal, rules, permission, context, record) is not None


def find_grant(
    principal: Principal,
    rules: BucketRules,
    permission: Permission,
    context: Mapping[str, str],
    record: ObjectRecord | None = None,
) -> Grant | None:
    """Return the strongest grant of ``permission``, or None. The arguments are as in ``may``."""
    is_owner = principal.account == rules.owner
    if permission.action in POLICY_ACTIONS:
        return Grant.OWNER if is_owner else None
    is_foreign_object = rules.has_acls and record is not None and record.owner != ""
    effect = _effect(principal, rules, permission, context)
    if effect is Effect.DENY:
        return None
    if is_owner and not (is_foreign_object and permission.action in CONTENT_ACTIONS):
        return Grant.OWNER
    if effect is Effect.ALLOW and not is_foreign_object:
        return Grant.POLICY
    return (
        Grant.ACL if rules.has_acls and _acls_allow(principal, rules, permission, record) else None
    )


def _effect(
    principal: Principal, rules: BucketRules, permission: Permission, context: Mapping[str, str]
) -> Effect | None:
    """Return the effect of the bucket policy, after RestrictPublicBuckets is applied."""
    policy = rules.policy
    if policy is None:
        return None
    resource = f"{permission.bucket}/{permission.key}" if permission.key else permission.bucket
    effect = policy.evaluate(PolicyRequest(principal.names, permission.action, resource, context))
    is_restricted = principal.account != rules.owner and rules.block.restrict and policy.is_public
    return None if effect is Effect.ALLOW and is_restricted else effect


def may_list_key(
    principal: Principal, rules: BucketRules, key: str, context: Mapping[str, str]
) -> bool:
    """Whether ``principal`` may send a listing that would show ``key``."""
    permission = Permission(LIST, rules.name)
    if rules.policy is None or rules.policy.condition_keys.isdisjoint(_LISTING_KEYS):
        return may(principal, rules, permission, context)
    # The request's own ?prefix= says nothing about the key.
    common = {name: value for name, value in context.items() if name not in _LISTING_KEYS}
    return any(
        may(principal, rules, permission, common | listing) for listing in _listings_showing(key)
    )


def _listings_showing(key: str) -> Iterator[dict[str, str]]:
    """Yield the condition keys of listings whose prefix is ``key`` or one of its folders."""
    yield {}
    parent = key[: key.rfind("/") + 1]
    folders = [key[: at + 1] for at, character in enumerate(key) if character == "/"]
    for prefix in dict.fromkeys((key, parent, "", *folders[:_FOLDERS_MAX])):
        listing = {"s3:prefix": prefix, "s3:max-keys": "1"}
        yield listing
        if prefix in (key, parent):  # from higher up, a delimiter hides the key
            yield listing | {"s3:delimiter": "/"}


def denial_error(
    principal: Principal,
    rules: BucketRules,
    permission: Permission,
    context: Mapping[str, str],
    method: str,
) -> S3Error:
    """Return the error for a denied request.

    A policy cannot give other accounts access to the policy itself. They get a 405 (S3 API:
    PutBucketPolicy).
    """
    if (
        permission.action in POLICY_ACTIONS
        and _effect(principal, rules, permission, context) is Effect.ALLOW
    ):
        return MethodNotAllowed(method, "BUCKETPOLICY", headers=(("Allow", ""),))
    if principal.account != rules.owner:
        return AccessDenied()  # the cause would reveal the bucket's configuration
    if is_denied(principal, rules, permission, context):
        return AccessDenied(
            message="Access Denied: the bucket policy denies this request. Change the policy with"
            " PutBucketPolicy or DeleteBucketPolicy."
        )
    # A missing key gets the same text, so that the message does not reveal whether a key exists.
    return AccessDenied(
        message="Access Denied: the object belongs to another account, or the bucket policy denies"
        " s3:ListBucket. PutBucketOwnershipControls (BucketOwnerEnforced) gives the bucket's owner"
        " every object."
    )


def is_denied(
    principal: Principal, rules: BucketRules, permission: Permission, context: Mapping[str, str]
) -> bool:
    """Whether the policy explicitly denies ``permission``, which overrides every grant."""
    return _effect(principal, rules, permission, context) is Effect.DENY


# On an object of another account, the bucket's owner needs an ACL grant for these actions.
CONTENT_ACTIONS: Final = frozenset(
    {
        *("s3:getobject", "s3:getobjectversion", "s3:getobjectacl", "s3:getobjectversionacl"),
        *("s3:putobjectacl", "s3:putobjectversionacl"),
    }
)


def _acls_allow(
    principal: Principal, rules: BucketRules, permission: Permission, record: ObjectRecord | None
) -> bool:
    grantees = set(principal.names)
    if not rules.block.ignore_acls:
        grantees.add(ALL_USERS)
        if principal.account != NOBODY:
            grantees.add(AUTHENTICATED_USERS)
    if principal.account == rules.owner:
        grantees.add(BUCKET_OWNER)
    if acl_allows(rules.acl, permission.action, frozenset(grantees), of_object=False):
        return True
    if record is None or permission.action not in CONTENT_ACTIONS:
        return False
    return principal.account == owner_of(record, rules) or acl_allows(
        record.acl, permission.action, frozenset(grantees), of_object=True
    )


def owner_of(record: ObjectRecord | ListedObject, rules: BucketRules) -> AccountId:
    """Return the owner of an object in a bucket that has ACLs enabled."""
    if not record.owner:
        return rules.owner
    return AccountId("") if record.owner == ROOT_ACCOUNT else record.owner


def check_acl(rules: BucketRules, acl: str) -> None:
    """Check that the bucket accepts ``acl``, for itself or for an object. Raises: NotAllowed."""
    if not rules.has_acls and acl not in NO_OP_ACLS:
        raise NotAllowed(acls_disabled())
    if rules.block.block_acls and is_public(acl):
        raise NotAllowed(public_access_blocked("ACL", "BlockPublicAcls"))


def stored_acl(principal: Principal, rules: BucketRules, acl: str) -> str:
    """Return the ACL to store on a new object for the requested ``acl``.

    An empty result means that the bucket's owner owns the object, and that it has no other grants.
    Raises: NotAllowed.
    """
    check_acl(rules, acl)
    if not rules.has_acls:
        return ""
    if principal.account == rules.owner:
        return "" if acl in OWNER_ONLY_ACLS else acl
    if rules.ownership is Ownership.PREFERRED and acl == "bucket-owner-full-control":
        return ""
    return acl or PRIVATE

"""Evaluates one permission against a bucket's policy, ACLs and public access block. Pure.

The bucket's owner is allowed unless the policy denies it. Other accounts need a grant from the
policy or an ACL (S3 User Guide, How Amazon S3 authorizes a request). ``decisions`` then applies the
policies of a user, role or session. The limits of an access key are checked separately.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from msgspec import Struct

from sos.base.errors import NotAllowed
from sos.catalog.schema.model import NOBODY, ROOT_ACCOUNT, AccountId, ObjectRecord
from sos.catalog.schema.results import ListedObject
from sos.catalog.schema.security.condition_keys import RESOURCE_ACCOUNT_KEYS
from sos.s3.access.actions import LIST, POLICY_ACTIONS, Permission
from sos.s3.access.buckets.acl import (
    ALL_USERS,
    AUTHENTICATED_USERS,
    BUCKET_OWNER,
    acl_allows,
    is_public,
)
from sos.s3.access.buckets.bucket_settings import (
    Ownership,
    PublicAccessBlock,
    acls_disabled,
    public_access_blocked,
)
from sos.s3.access.decisions import AS_OWNER, Decision, Grant, combine, decision_of
from sos.s3.access.policy.conditions import EVERY_KEY
from sos.s3.access.policy.model import Effect, Policy, PolicyRequest, Statement
from sos.s3.access.principals.principal import Principal
from sos.s3.errors import AccessDenied, MethodNotAllowed, S3Error
from sos.shared.canned_acls import NO_OP_ACLS, OWNER_ONLY_ACLS, PRIVATE

_LISTING_KEYS: Final = frozenset({"s3:prefix", "s3:delimiter", "s3:max-keys"})
_FOLDERS_MAX: Final = 8  # each costs one evaluation of the policy
_BY_ACL: Final = Decision(Grant.ACL, cause="an ACL allows it")
_NOT_SHARED: Final = Decision(
    None, cause="the resource belongs to another account, which has not granted it"
)


class BucketRules(Struct, frozen=True):
    """All access settings of a bucket at one access epoch."""

    name: str
    owner: AccountId
    policy: Policy | None
    ownership: Ownership
    block: PublicAccessBlock
    acl: str
    has_mirrored_denies: bool = False  # Whether ``policy`` has more than the bucket stores.
    owner_number: str = ""
    drops_leading_slash: bool = False
    access_epoch: int = 0

    @property
    def has_acls(self) -> bool:
        return self.ownership is not Ownership.ENFORCED

    def can_hold(self, prefix: str) -> bool:
        """Whether a key of the bucket can start with ``prefix``. If not, a grant on it is void."""
        return not (self.drops_leading_slash and prefix.startswith("/"))

    @property
    def is_policy_restricted(self) -> bool:
        """Whether RestrictPublicBuckets limits the policy's Allows to the owner's account."""
        return self.block.restrict and self.policy is not None and self.policy.is_public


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
    return decide_s3(principal, rules, permission, context, record).grant


def decide_s3(
    principal: Principal,
    rules: BucketRules,
    permission: Permission,
    context: Mapping[str, str],
    record: ObjectRecord | None = None,
) -> Decision:
    """Decide ``permission``, and say why. The arguments are as in ``may``."""
    if rules.drops_leading_slash:
        principal = principal.slashless or principal
    request = _request(principal, rules, permission, context)
    is_owner = principal.account == rules.owner
    if permission.action in POLICY_ACTIONS and not (is_owner and principal.identity_id):
        return combine(principal, request, AS_OWNER if is_owner else _NOT_SHARED)
    statement = _bucket_statement(principal, rules, request)
    if statement is not None and statement.effect is Effect.DENY:
        return decision_of(statement)
    has_acls = rules.has_acls
    is_foreign_object = has_acls and record is not None and record.owner != ""
    direct = None
    if is_owner and not (is_foreign_object and permission.action in CONTENT_ACTIONS):
        for_account = AS_OWNER
        if statement is not None and not statement.is_delegated(principal.identity_id):
            direct = decision_of(statement)
        elif has_acls and principal.identity_id:
            is_open = _acls_grant(_groups_of(principal, rules), rules, permission, record)
            direct = _BY_ACL if is_open else None
    elif statement is not None and not is_foreign_object:
        for_account = decision_of(statement)
    elif has_acls and _acls_allow(principal, rules, permission, record):
        for_account = _BY_ACL
    else:
        for_account = _NOT_SHARED
    return combine(principal, request, for_account, direct)


def _request(
    principal: Principal, rules: BucketRules, permission: Permission, context: Mapping[str, str]
) -> PolicyRequest:
    if principal.needs_request_context or (rules.policy and rules.policy.condition_keys):
        context = {**context, **dict.fromkeys(RESOURCE_ACCOUNT_KEYS, rules.owner_number)}
    resource = f"{permission.bucket}/{permission.key}" if permission.key else permission.bucket
    return principal.request(permission.action, resource, context)


def _bucket_statement(
    principal: Principal, rules: BucketRules, request: PolicyRequest
) -> Statement | None:
    """Return the bucket policy's deciding statement, after RestrictPublicBuckets is applied."""
    policy = rules.policy
    if policy is None or (statement := policy.deciding_statement(request)) is None:
        return None
    is_restricted = principal.account != rules.owner and rules.is_policy_restricted
    return None if statement.effect is Effect.ALLOW and is_restricted else statement


def may_list_key(
    principal: Principal, rules: BucketRules, key: str, context: Mapping[str, str]
) -> bool:
    """Whether ``principal`` may send a listing that would show ``key``."""
    permission = Permission(LIST, rules.name)
    bucket_keys = () if rules.policy is None else rules.policy.condition_keys
    if _LISTING_KEYS.isdisjoint(principal.condition_keys.union(bucket_keys)):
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
    request = _request(principal, rules, permission, context)
    statement = _bucket_statement(principal, rules, request)
    effect = None if statement is None else statement.effect
    if principal.account != rules.owner:
        if permission.action in POLICY_ACTIONS and effect is Effect.ALLOW:
            return MethodNotAllowed(method, "BUCKETPOLICY", headers=(("Allow", ""),))
        return AccessDenied()  # the cause would reveal the bucket's configuration
    if principal.is_restricted:
        # The object is left out, so that the message does not reveal whether a key exists.
        decision = decide_s3(principal, rules, permission, context)
        reason = decision.reason
        if decision.is_allowed:
            reason = "the object is another account's, or is missing and s3:ListBucket is denied"
        extent = " on every key that the request covers" if EVERY_KEY in context else ""
        return AccessDenied(
            message=f"Access Denied: {principal.arn} is not authorized to perform"
            f" {permission.action}{extent}: {reason}."
        )
    if effect is Effect.DENY and rules.has_mirrored_denies:
        return AccessDenied(
            message="Access Denied: the policy of this mirror or of its source denies this request."
            " After `sos mirror set --access own`, only the mirror's policy applies."
        )
    if effect is Effect.DENY:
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
    """Whether a policy explicitly denies ``permission``, which overrides every grant."""
    return decide_s3(principal, rules, permission, context).is_explicit_deny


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
    """Whether the principal's account owns the object, or has a grant in an ACL."""
    grantees = principal.names | _groups_of(principal, rules)
    if principal.account == rules.owner:
        grantees |= {BUCKET_OWNER}
    owns_object = record is not None and principal.account == owner_of(record, rules)
    if owns_object and permission.action in CONTENT_ACTIONS:
        return True
    return _acls_grant(grantees, rules, permission, record)


def _groups_of(principal: Principal, rules: BucketRules) -> frozenset[str]:
    if rules.block.ignore_acls:
        return frozenset()
    is_anonymous = principal.account == NOBODY
    return frozenset({ALL_USERS} if is_anonymous else {ALL_USERS, AUTHENTICATED_USERS})


def _acls_grant(
    grantees: frozenset[str],
    rules: BucketRules,
    permission: Permission,
    record: ObjectRecord | None,
) -> bool:
    if acl_allows(rules.acl, permission.action, grantees, of_object=False):
        return True
    if record is None or permission.action not in CONTENT_ACTIONS:
        return False
    return acl_allows(record.acl, permission.action, grantees, of_object=True)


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

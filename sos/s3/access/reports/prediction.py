"""Predicts which operations S3 would deny, so that the console can disable their controls.

The answer comes from the functions that authorize requests. The headers of a future request are
unknown, and in a folder so is its key. Each statement that depends on them is first resolved in the
caller's favour, so a predicted denial is certain. A prediction never grants anything.
"""

from collections.abc import Iterator, Mapping
from copy import replace
from functools import partial
from typing import Any, Final, NamedTuple

from sos.base.names.kms_key import KmsKey
from sos.catalog.schema.model import AccessKeyRecord, ObjectRecord
from sos.catalog.schema.security.condition_keys import ABSENT_KEYS
from sos.catalog.store.reading.views import View
from sos.s3.access.actions import DELETE, GET, Permission
from sos.s3.access.buckets.rules_cache import RulesCache
from sos.s3.access.decisions import Decision, decide
from sos.s3.access.kms import label_in, serves_anonymous_clients
from sos.s3.access.limited_keys import KeyLimitExceeded, check_target, needs_admin
from sos.s3.access.permissions import CONTENT_ACTIONS, BucketRules, decide_s3, may
from sos.s3.access.policy.context import context_of_object
from sos.s3.access.policy.model import ARN_PREFIX, Effect, Policy, Resource, Statement
from sos.s3.access.policy.patterns import WILDCARD, Pattern, Template
from sos.s3.access.principals.principal import Principal
from sos.s3.auth.caller import ANONYMOUS_CALLER, Caller
from sos.s3.routing.declaration import Declaration, KeyScope
from sos.s3.routing.registry import DECLARATIONS

_ANYTHING: Final = Pattern("*")
# One class serves several operations of the S3 API. Their names are the method and this noun.
_NOUNS: Final = {
    "cors": "BucketCors",
    "encryption": "BucketEncryption",
    "legal-hold": "ObjectLegalHold",
    "lifecycle": "BucketLifecycleConfiguration",
    "notification": "BucketNotificationConfiguration",
    "object-lock": "ObjectLockConfiguration",
    "ownershipControls": "BucketOwnershipControls",
    "policy": "BucketPolicy",
    "publicAccessBlock": "PublicAccessBlock",
    "retention": "ObjectRetention",
    "sos-leading-slash": "BucketLeadingSlash",
    "tagging": "BucketTagging",
    "website": "BucketWebsite",
}
# The actions that these operations always need, but do not declare. A rename names its source.
_UNDECLARED_ACTIONS: Final = {
    "CreateBucket": ("s3:createbucket",),
    "DeleteObjects": (DELETE,),
    "RenameObject": (GET, DELETE),
}
_ABSENT_IF_ANONYMOUS: Final = ABSENT_KEYS.union(
    ("aws:principalaccount", "aws:principalarn", "aws:userid", "aws:username"),
    ("aws:tokenissuetime", "s3:authtype", "s3:signatureage", "s3:signatureversion"),
)
# The condition keys that no request of such a principal has. Only users have a name.
_ABSENT_BY_PRINCIPAL_TYPE: Final = {
    "Anonymous": _ABSENT_IF_ANONYMOUS,
    **dict.fromkeys(("Account", "AssumedRole", "FederatedUser"), ABSENT_KEYS | {"aws:username"}),
}
_OBJECT_SCOPES: Final = (KeyScope.OBJECT, KeyScope.EACH_KEY)
# A mirror refuses these operations, and every write of an object.
_REFUSED_BY_MIRRORS: Final = (
    *("DeleteBucket", "RollbackBucket", "PutBucketVersioning", "PutObjectLockConfiguration"),
    *("PutBucketLifecycleConfiguration", "DeleteBucketLifecycle"),
    *("PutBucketEncryption", "DeleteBucketEncryption"),
    *("PutBucketLeadingSlash", "DeleteBucketLeadingSlash"),
)


class _Operation(NamedTuple):
    declaration: Declaration[Any]
    actions: tuple[str, ...]


def _named_operations() -> Iterator[tuple[str, _Operation]]:
    for declaration in DECLARATIONS:
        name = declaration.operation.__name__
        if name.endswith(("BucketSetting", "ObjectLock")):
            name = declaration.method.title() + _NOUNS[declaration.selector]
        if name == "DeleteBucketLifecycleConfiguration":
            name = "DeleteBucketLifecycle"
        actions = _UNDECLARED_ACTIONS.get(name, declaration.actions)
        if actions and not name.endswith("Subresource"):
            yield name, _Operation(declaration, actions)
        if declaration.version_actions:
            yield (
                name.replace("Object", "ObjectVersion"),
                _Operation(declaration, declaration.version_actions),
            )


OPERATIONS: Final = dict(_named_operations())


class Target(NamedTuple):
    """A bucket, an object or a folder. Without ``key``, it is any object below ``prefix``."""

    bucket: str
    key: str = ""
    prefix: str = ""


class Predictor:
    """Answers for one client, whose condition keys are in ``context``."""

    def __init__(self, view: View, rules: RulesCache, context: Mapping[str, str]) -> None:
        self._view = view
        self._rules = rules
        self._context = context

    def denial(self, caller: Caller, operation: str, target: Target) -> str:
        """Return a sentence on why one of ``OPERATIONS`` would be denied, or else ""."""
        declaration, actions = OPERATIONS[operation]
        scope = declaration.key_scope
        bucket = None if scope is KeyScope.NEW_BUCKET else self._view.bucket(target.bucket)
        if bucket is not None and scope in _OBJECT_SCOPES:
            target = target._replace(key=bucket.stored_key(target.key))
        if reason := exceeded_limit(caller.key, declaration, target):
            return reason
        rules = None if bucket is None else self._rules.of(self._view, bucket)
        for action in filter(None, (*actions, declaration.denied_by)):
            decision = predict(caller.principal, rules, action, scope, target, self._context)
            if action == declaration.denied_by and not decision.is_explicit_deny:
                continue
            is_own = rules is None or rules.owner == caller.account
            # The object is not read, so that the answer cannot reveal whether it exists.
            may_have_acl = rules is not None and rules.has_acls and action in CONTENT_ACTIONS
            if decision.is_allowed or (may_have_acl and not (is_own and decision.is_explicit_deny)):
                continue
            if is_own:
                return f"You may not use {operation} here: {decision.reason}."
            # The precise cause would reveal the bucket's configuration.
            return f"This bucket belongs to another account, and {operation} is not granted to you."
        writes_object = scope in _OBJECT_SCOPES and declaration.method not in ("GET", "HEAD")
        writes_object &= operation != "AbortMultipartUpload"  # An adopted bucket can have uploads.
        if bucket and bucket.is_mirror and (writes_object or operation in _REFUSED_BY_MIRRORS):
            return "This bucket is a mirror, and is read-only until `sos mirror promote`."
        return ""

    def is_public(self, target: Target, kms_key: KmsKey) -> bool:
        """Whether a plain GET without credentials would return the object."""
        bucket = self._view.bucket(target.bucket)
        if bucket is None or not (key := bucket.stored_key(target.key)):
            return False
        record = self._view.visible_object(bucket, key)
        if record is None or record.is_marker:
            return False
        visitor = ANONYMOUS_CALLER.principal
        if label_in(record.encryption) and not serves_anonymous_clients(self._view, kms_key):
            return False
        rules = self._rules.of(self._view, bucket)
        permission = Permission(GET, target.bucket, key)
        context = {**self._context, **context_of_object(record.tags)}
        return may(visitor, rules, permission, context, record)


def predict(
    principal: Principal,
    rules: BucketRules | None,
    action: str,
    scope: KeyScope,
    target: Target,
    known: Mapping[str, str],
    *,
    is_best_case: bool = True,
    record: ObjectRecord | None = None,
) -> Decision:
    """Decide ``action`` for a request of which only ``known`` and ``target`` are known.

    With ``is_best_case``, unknown facts count in the caller's favour, so a denial is certain.
    Otherwise they count against the caller, so a grant is certain.
    """
    context = {**known, **principal.context}
    key = ""
    below = None
    if scope is KeyScope.LISTING:
        context["s3:prefix"] = target.key or target.prefix
    elif scope in _OBJECT_SCOPES:
        key = target.key
        below = None if key else f"{target.bucket}/{target.prefix}"
    elif not target.bucket:
        below = ""
    if rules is not None and rules.drops_leading_slash:
        principal = principal.slashless or principal
    principal = resolved_principal(principal, action, context, below, is_best_case)
    if rules is None:
        path = f"{target.bucket}/{key}" if key else target.bucket
        return decide(principal, action, ARN_PREFIX + path, context)
    if rules.policy is not None:
        # Dropping a condition must not make the policy count as public.
        block = rules.block._replace(restrict=rules.is_policy_restricted)
        policy = _resolved_policy(action, context, below, is_best_case, rules.policy)
        rules = replace(rules, policy=policy, block=block)
    return decide_s3(principal, rules, Permission(action, target.bucket, key), context, record)


def resolved_principal(
    principal: Principal,
    action: str,
    known: Mapping[str, str],
    below: str | None = None,
    is_best_case: bool = True,
) -> Principal:
    """Return ``principal`` with statements on ``action`` that depend only on what is known."""
    resolve = partial(_resolved_policy, action, known, below, is_best_case)
    return replace(
        principal,
        policies=principal.policies and tuple(map(resolve, principal.policies)),
        narrowing=tuple(map(resolve, principal.narrowing)),
    )


def _resolved_policy(
    action: str, known: Mapping[str, str], below: str | None, is_best_case: bool, policy: Policy
) -> Policy:
    found = (
        _resolved(statement, known, below, is_best_case) for statement in policy.covering(action)
    )
    return Policy(name=policy.name, statements=tuple(filter(None, found)))


def exceeded_limit(key: AccessKeyRecord, declaration: Declaration[Any], target: Target) -> str:
    """Return a sentence on the limit of ``key`` that excludes all of ``target``, or else ""."""
    name = target.key or target.prefix
    if not target.key and declaration.key_scope in _OBJECT_SCOPES:
        name = next((prefix for prefix in key.prefixes if prefix.startswith(name)), name)
    if declaration.key_scope is KeyScope.EACH_KEY:
        declaration = OPERATIONS["DeleteObject"].declaration
    try:
        check_target(key, declaration, target.bucket or None, name)
        if declaration.key_scope is KeyScope.NEW_BUCKET and key.objects_only:
            raise needs_admin("create a bucket")
    except KeyLimitExceeded as error:
        return f"{error.reason[0].upper()}{error.reason[1:]}."
    return ""


def _resolved(
    statement: Statement, known: Mapping[str, str], below: str | None, is_best_case: bool
) -> Statement | None:
    """Widen an Allow to all that it might match, and drop a Deny that might not match.

    The worst case does the opposite.
    ``below`` is how the resource starts, or None if the whole resource is known.
    """
    widens = (statement.effect is Effect.ALLOW) is is_best_case
    absent = _ABSENT_BY_PRINCIPAL_TYPE.get(known.get("aws:principaltype", ""), ABSENT_KEYS)
    conditions = tuple(
        condition
        for condition in statement.conditions
        if {condition.key}.union(*(template.keys for template in condition.templates)) - absent
        <= known.keys()
    )
    if not widens and len(conditions) < len(statement.conditions):
        return None
    resources = []
    for resource in statement.resources:
        path = resource.path
        if isinstance(path, Template) and path.needs_any(absent - known.keys()):
            continue  # It matches nothing.
        if below is None and (isinstance(path, Pattern) or set(path.keys) <= known.keys()):
            resources.append(resource)
            continue
        is_match = _matches_below(resource, known, below or "")
        if is_match or (is_match is None and widens is not statement.is_not_resources):
            resources.append(resource._replace(path=_ANYTHING))
    return replace(statement, conditions=conditions, resources=tuple(resources))


def _matches_below(resource: Resource, known: Mapping[str, str], below: str) -> bool | None:
    """Whether ``resource`` matches the paths that start with ``below``; None if that varies."""
    path = resource.path
    if (prefix := path.open_prefix(known)) is not None:
        return below.startswith(prefix) or (None if prefix.startswith(below) else False)
    pattern = path if isinstance(path, Pattern) else path.pattern(known)
    if pattern is not None and pattern.text.endswith("*") and pattern.matches(below):
        return True
    literal, *rest = WILDCARD.split((pattern or path).text, maxsplit=1)
    return None if literal.startswith(below) or (rest and below.startswith(literal)) else False

"""Says whether a user or role may perform an action, by the decisions that requests use."""

import re
from collections.abc import Mapping
from copy import replace
from typing import Final, NamedTuple

from sos.base.limits import KEY_BYTES_MAX
from sos.base.names.admin_actions import EXPLICIT_ACTIONS
from sos.base.names.bucket_names import split_bucket_path
from sos.base.names.kms_key import DEFAULT_KMS_KEY, KmsKey
from sos.base.names.snapshot_names import is_alias
from sos.catalog.rules.history.reads import snapshot_as_bucket
from sos.catalog.rules.security.access_keys import is_of_others
from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.model import BucketRecord, ObjectRecord
from sos.catalog.schema.security.condition_keys import (
    EXISTING_TAG_PREFIX,
    KMS_KEY_ID,
    RESOURCE_ACCOUNT_KEYS,
    normalize_key,
    permission_key_type,
    trust_key_type,
)
from sos.catalog.schema.security.identities import IdentityKind, IdentityRecord
from sos.catalog.schema.security.signers import NO_KEY
from sos.catalog.store.reading.views import View
from sos.s3.access.actions import (
    BUCKET,
    DECIDED_ACTIONS,
    GET,
    IDENTITY_ACTIONS,
    LIST,
    OBJECT,
    PUT,
    Permission,
)
from sos.s3.access.bucket_listing import LIST_ALL, BucketListing
from sos.s3.access.buckets.acl import OWN_OBJECT_ACTIONS
from sos.s3.access.buckets.rules_cache import RulesCache
from sos.s3.access.decisions import Decision, Grant, decide, decide_trust
from sos.s3.access.history.past_objects import PastKeys, decide_past, later_states, without_old_acl
from sos.s3.access.kms import KmsUse, decide_kms, label_in, label_of_write
from sos.s3.access.permissions import BucketRules, decide_s3
from sos.s3.access.policy.binding import unique_id_of
from sos.s3.access.policy.conditions import PREFIX, check_value
from sos.s3.access.policy.context import (
    SSE_KEY,
    context_of_object,
    context_of_time,
    has_existing_tag_keys,
    with_kms_key,
)
from sos.s3.access.policy.kms_denies import DECRYPT, GENERATE_DATA_KEY, KMS_ACTIONS
from sos.s3.access.policy.model import ARN_PREFIX, Policy, PolicyKind, split_arn
from sos.s3.access.policy.parser import parse_policy
from sos.s3.access.policy.trust import TRUST_ACTIONS
from sos.s3.access.principals import stored_principals
from sos.s3.access.principals.principal import Principal, principal_of
from sos.s3.auth.caller import unlimited_key
from sos.s3.protocol.encryption import AWS_KMS
from sos.s3.routing.operations import READ_SNAPSHOT
from sos.s3.routing.parsing import SNAPSHOT_READS
from sos.s3.routing.registry import DECLARATIONS

_OTHER_ACTION: Final = re.compile(r"(?:iam|sts|admin):[a-z]{1,100}")
_NAMES_MAX: Final = 20
_BUCKET_NAME: Final = re.compile(r"[\w.-]{1,255}", re.ASCII)
_SNAPSHOT_ACTIONS: Final = {READ_SNAPSHOT}.union(
    *(
        declaration.actions
        for declaration in DECLARATIONS
        if declaration.operation in SNAPSHOT_READS
    )
)
_KMS_ACTION_OF: Final = {GET: DECRYPT, "s3:getobjectversion": DECRYPT, PUT: GENERATE_DATA_KEY}
# These actions can only deny. A request needs a grant of the other action.
_GRANTED_BY: Final = {
    declaration.denied_by: declaration.actions[0]
    for declaration in DECLARATIONS
    if declaration.denied_by
}


class Explanation(NamedTuple):
    is_allowed: bool
    reason: str
    statement: str = ""  # the deciding statement as JSON, if there is one
    notes: tuple[str, ...] = ()  # what the answer assumes


def explain(
    view: View,
    record: IdentityRecord,
    action: str,
    resource: str,
    context: Mapping[str, str],
    *,
    now_ms: int,
    minio_compat: bool = False,
    kms_key: KmsKey = DEFAULT_KMS_KEY,
) -> Explanation:
    """Decide ``action`` on ``resource``, which is empty, ``BUCKET[/KEY]`` or an ARN.

    ``context`` holds condition keys of the request. Raises: ValueError.
    """
    name = action.lower() if ":" in action else f"s3:{action.lower()}"
    is_known = name in IDENTITY_ACTIONS or name in EXPLICIT_ACTIONS or name in KMS_ACTIONS
    if not (is_known or _OTHER_ACTION.fullmatch(name)):
        raise ValueError(f"unknown action {action!r}: name one action, such as s3:GetObject")
    given = _with_checked_key(_checked(context), kms_key)
    principal = _principal(view, record).with_context(context_of_time(now_ms) | given)
    question = _Question(view, principal, name, kms_key)
    if name in KMS_ACTIONS:
        decision = question.about_kms(resource.removeprefix(ARN_PREFIX))
    elif name in IDENTITY_ACTIONS or name in DECIDED_ACTIONS:
        decision = question.about_s3(resource.removeprefix(ARN_PREFIX))
    else:
        decision = question.about_arn(resource or "*")
    if name in _GRANTED_BY and not decision.is_explicit_deny:
        question = _Question(view, principal, _GRANTED_BY[name], kms_key)
        question.note(f"{action} is granted by {_GRANTED_BY[name]}")
        decision = question.about_s3(resource.removeprefix(ARN_PREFIX))
    if name == LIST_ALL.lower() and not decision.is_allowed:
        question.note_listed_buckets(minio_compat=minio_compat)
    if not record.enabled:
        return Explanation(False, f"the {record.kind.name.lower()} {record.name} is disabled")
    statement = "" if decision.statement is None else decision.statement.text
    return Explanation(decision.is_allowed, decision.reason, statement, question.notes())


def _principal(view: View, record: IdentityRecord) -> Principal:
    account = principal_of(record.account, view.formation().owner_id)
    reader = IdentityReader(view)
    if record.kind is IdentityKind.ROLE:
        return stored_principals.as_role(account, reader, record, "explain")
    return stored_principals.as_user(account, reader, record)


def _checked(context: Mapping[str, str]) -> dict[str, str]:
    found = {}
    for given, value in context.items():
        key = normalize_key(given)
        kind = permission_key_type(key) or trust_key_type(key)
        if kind is None:
            raise ValueError(f"unknown condition key {given!r}")
        try:
            check_value(kind, value)
        except ValueError as error:
            raise ValueError(f"{value!r} is not a valid value of {given}") from error
        found[key] = value
    return found


def _with_checked_key(context: dict[str, str], kms_key: KmsKey) -> dict[str, str]:
    """Resolve the KMS key as a request does. Raises: ValueError where S3 refuses the request."""
    if (key_id := context.get(KMS_KEY_ID)) is not None:
        if context.get(SSE_KEY) != AWS_KMS:
            raise ValueError(f"a request with {KMS_KEY_ID} also needs {SSE_KEY}={AWS_KMS}")
        if not kms_key.is_named_by(key_id):
            raise ValueError(
                f"no request can use the KMS key {key_id!r}: the only key is {kms_key.name!r}"
            )
    return with_kms_key(context, kms_key)


class _Question:
    """Decides one action, and collects what the decision assumes."""

    def __init__(self, view: View, principal: Principal, action: str, kms_key: KmsKey) -> None:
        self._view = view
        self._kms_key = kms_key
        self._principal = principal
        self._action = action
        self._actions = [action]  # and any other actions that the request needs
        self._policies = list(principal.policies or ())
        self._notes: list[str] = []

    def about_s3(self, path: str) -> Decision:
        action = self._action
        if action not in DECIDED_ACTIONS and action != "s3:createbucket":
            return decide(self._principal, action, "*", {})
        name, key = split_bucket_path(path)
        needs_key = DECIDED_ACTIONS.get(action, BUCKET) is OBJECT
        if not _BUCKET_NAME.fullmatch(name) or needs_key != bool(key):
            form = "BUCKET/KEY" if needs_key else "BUCKET, with any s3:prefix as context"
            raise ValueError(f"{action} needs the resource as {form}")
        if len(key.encode()) > KEY_BYTES_MAX:
            raise ValueError(f"a key has at most {KEY_BYTES_MAX} bytes")
        if is_alias(name):
            return self._about_snapshot(name, key)
        bucket = self._view.bucket(name)
        if bucket is None:
            self._notes.append(f"the bucket {name} does not exist")
        if bucket is None or action not in DECIDED_ACTIONS:
            return decide(self._principal, action, ARN_PREFIX + (path if key else name), {})
        rules = self._rules_of(bucket)
        key = bucket.stored_key(key) or key
        decision = self._with_kms(self._decide(rules, key, self._find(bucket, key)), bucket, key)
        if action == READ_SNAPSHOT and decision.is_allowed:
            self._note_refused_past(rules)
        if decision.grant is Grant.ACL and action in OWN_OBJECT_ACTIONS:
            current = self._view.visible_object(bucket, key)
            if is_of_others(current, bucket, self._principal.account):
                return Decision(
                    None, cause="the bucket's ACL does not cover another account's object"
                )
        return decision

    def note(self, text: str) -> None:
        self._notes.append(text)

    def note_listed_buckets(self, *, minio_compat: bool) -> None:
        """Note which buckets ListBuckets shows to a caller that lacks its action."""
        key = unlimited_key(NO_KEY, self._principal.account)
        listing = BucketListing(self._principal, key, {}, RulesCache())
        if buckets := listing.visible(self._view, minio_compat=minio_compat):
            names = ", ".join(bucket.name for bucket in buckets[:_NAMES_MAX])
            if surplus := buckets[_NAMES_MAX:]:
                names += f" and {len(surplus):,} more"
            self._notes.append(f"ListBuckets still succeeds, and shows only {names}")

    def _about_snapshot(self, alias: str, key: str) -> Decision:
        past = snapshot_as_bucket(self._view, alias)
        if past is None:
            return Decision(None, cause=f"no snapshot has the alias {alias}")
        if self._action not in _SNAPSHOT_ACTIONS:
            return Decision(None, cause="an alias serves only reads and listings of its objects")
        self._notes.append(f"this snapshot also needs sos:ReadSnapshot on the bucket {past.name}")
        self._actions.append(READ_SNAPSHOT)
        principal = self._principal
        rules = self._rules_of(past)
        key = past.stored_key(key) or key
        if key:
            decisions = [self._decide_past(rules, PastKeys(key))]
        else:
            decisions = [decide_s3(principal, rules, Permission(READ_SNAPSHOT, past.name), {})]
        if self._action == LIST:
            decisions.append(self._decide_past(rules, self._listed_keys))
        later = later_states(self._view, principal, rules, past, key)
        decisions += [self._decide(rules, key, record) for record in later]
        old = self._find(past, key)
        decisions.append(self._decide(rules, key, old and without_old_acl(principal, rules, old)))
        refusals = (decision for decision in decisions if not decision.is_allowed)
        return self._with_kms(next(refusals, decisions[-1]), past, key)

    def about_kms(self, path: str) -> Decision:
        """Decide an action of KMS for the object ``BUCKET/KEY``, or else for any object."""
        name, key = split_bucket_path(path)
        use = KmsUse(self._action)
        if key and (bucket := self._view.bucket(name)):
            use = self._kms_use(self._action, bucket, key) or KmsUse(self._action, name, key)
        return self._decide_kms(use)

    def _with_kms(self, decision: Decision, bucket: BucketRecord, key: str) -> Decision:
        """Return the refusal of the KMS key, if the allowed request needs that key."""
        action = _KMS_ACTION_OF.get(self._action)
        if not (action and decision.is_allowed and (use := self._kms_use(action, bucket, key))):
            return decision
        self._notes.append(f"an aws:kms object also needs {action}")
        for_key = self._decide_kms(use)
        return decision if for_key.is_allowed else for_key

    def _kms_use(self, action: str, bucket: BucketRecord, key: str) -> KmsUse | None:
        if action == DECRYPT:
            record = self._view.visible_object(bucket, key)
            label = label_in(record.encryption if record else None)
        else:
            label = label_of_write(self._view, bucket, self._principal.context)
        return None if label is None else KmsUse(action, bucket.name, key, label)

    def _decide_kms(self, use: KmsUse) -> Decision:
        denies = tuple(deny.statement for deny in self._principal.kms_denies)
        self._policies.append(Policy(name="", statements=denies))
        self._actions.append(use.action)
        return decide_kms(self._principal, use, {}, self._kms_key)

    @property
    def _listed_keys(self) -> PastKeys:
        return PastKeys(self._principal.context.get(PREFIX, ""), is_prefix=True)

    def _decide_past(self, rules: BucketRules, keys: PastKeys) -> Decision:
        # The principal's context holds the given keys, and would replace the prefix of ``keys``.
        context = {key: text for key, text in self._principal.context.items() if key != PREFIX}
        return decide_past(replace(self._principal, context=context), rules, keys, {})

    def _note_refused_past(self, rules: BucketRules) -> None:
        """Note the requests that are refused although the action is allowed with this prefix."""
        listed = self._listed_keys
        if not (decision := self._decide_past(rules, listed)).is_allowed:
            self._notes.append(
                "a listing, diff, rollback or fork with this prefix is refused, because for some"
                f" keys under it {decision.reason}"
            )
        read = self._decide_past(rules, PastKeys(listed.name))
        if listed.name and not read.is_allowed:
            self._notes.append(f"a read has no prefix of its own, so {read.reason}")

    def _rules_of(self, bucket: BucketRecord) -> BucketRules:
        rules = RulesCache().of(self._view, bucket)
        if rules.policy is not None:
            self._policies.append(rules.policy)
        return rules

    def _find(self, bucket: BucketRecord, key: str) -> ObjectRecord | None:
        uses_object = has_existing_tag_keys(Permission(self._action, bucket.name, key))
        record = self._view.visible_object(bucket, key) if uses_object else None
        return None if record is None or record.is_marker else record

    def _decide(self, rules: BucketRules, key: str, record: ObjectRecord | None) -> Decision:
        permission = Permission(self._action, rules.name, key)
        context = context_of_object(record.tags if record else ())
        return decide_s3(self._principal, rules, permission, context, record)

    def about_arn(self, arn: str) -> Decision:
        action = self._action
        path = split_arn(arn)[1]
        if action not in TRUST_ACTIONS:
            if not path and arn != "*":
                raise ValueError(f"{action} needs the resource as an ARN")
            return decide(self._principal, action, arn, {})
        role_id = unique_id_of(self._view, arn) if path.startswith("role/") else None
        role = IdentityReader(self._view).identity(role_id) if role_id else None
        if role is None:
            raise ValueError(f"{action} needs the ARN of an existing role")
        if not role.enabled:
            return Decision(None, cause=f"the role {role.name} is disabled")
        trust = parse_policy(role.trust_policy, PolicyKind.TRUST)
        self._policies.append(trust)
        return decide_trust(self._principal, trust, action, arn, {})

    def notes(self) -> tuple[str, ...]:
        statements = (statement for policy in self._policies for statement in policy.statements)
        covering = (
            statement for statement in statements if any(map(statement.covers, self._actions))
        )
        used = {key for statement in covering for key in statement.condition_keys}
        absent = [
            f"a policy uses {key}, which was not given and counts as absent"
            for key in sorted(used - self._principal.context.keys() - RESOURCE_ACCOUNT_KEYS)
            if not key.startswith((EXISTING_TAG_PREFIX, "kms:"))
        ]
        return (*self._notes, *absent)

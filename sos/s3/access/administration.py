"""Decides which administrative actions a caller has, and which Denies limit them. Pure."""

from collections.abc import Mapping
from copy import replace
from typing import TYPE_CHECKING

from msgspec import Struct

from sos.base.names.admin_actions import Admin
from sos.catalog.schema.model import AccessKeyRecord
from sos.s3.access.actions import ACTIONS, OBJECT, Permission
from sos.s3.access.decisions import decide
from sos.s3.access.permissions import BucketRules, decide_s3
from sos.s3.access.whole_prefix import decide_on_prefix

if TYPE_CHECKING:
    from sos.s3.auth.caller import Caller


class Login(Struct, frozen=True, kw_only=True):
    """A valid access key or session, as this node's catalog has it."""

    caller: Caller
    context: Mapping[str, str]  # the condition keys of the request
    bucket_context: Mapping[str, str]  # the same, as the Denies on buckets see them
    denials: Mapping[Admin, str]  # the reason is "" for an action that is allowed


def admin_denials(caller: Caller, context: Mapping[str, str]) -> dict[Admin, str]:
    """Return for each action why the caller lacks it, or "" if the caller has it."""
    return {action: _denial(caller, action, context) for action in Admin}


def may_see_other_accounts(key: AccessKeyRecord) -> bool:
    """Whether a key's account and limits let it see the names that other accounts have chosen."""
    return not (key.account or _is_limited(key))


def _is_limited(key: AccessKeyRecord) -> bool:
    return bool(key.read_only or key.objects_only or key.buckets or key.prefixes)


def bucket_denial(
    caller: Caller, context: Mapping[str, str], rules: BucketRules, action: str, prefix: str = ""
) -> str:
    """Return the explicit Deny of ``action`` on the bucket or on a key with ``prefix``, or ""."""
    if caller.is_root:
        return ""
    # Evaluate the caller as the owner. For another account, some actions would be refused without a
    # look at the bucket policy, and its Deny would go unnoticed.
    rules = replace(rules, owner=caller.principal.account)
    if ACTIONS.get(action) == OBJECT:
        decision = decide_on_prefix(caller.principal, rules, action, prefix, context)
    else:
        decision = decide_s3(caller.principal, rules, Permission(action, rules.name), context)
    return decision.reason if decision.is_explicit_deny else ""


def _denial(caller: Caller, action: Admin, context: Mapping[str, str]) -> str:
    if caller.is_root:
        return ""
    if caller.principal.policies is None:
        return "the access key belongs to no user"
    if caller.account:
        return "only users of the root account can administer the cluster"
    if _is_limited(caller.key):
        return "the access key is limited"
    if caller.role is not None and caller.session is not None and caller.session.parent_key:
        # With iam:* alone, a caller can become any ordinary user that the role trusts.
        return "a session from AssumeRole cannot administer the cluster"
    decision = decide(caller.principal, action, "*", context)
    return "" if decision.is_allowed else decision.reason

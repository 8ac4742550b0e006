"""Keeps other callers from creating, taking over or locking out an administrator. Pure.

The guard examines the records that a change stores or deletes, and not the action that staged them.
It therefore covers every API and every action.

Before an identity becomes an administrator, anyone with ``iam:*`` can obtain its credentials, and
no record says who did. A promotion is therefore refused if it would extend to a key or a session
that already exists.
"""

import shlex
from collections.abc import Iterator

from sos.base.names.admin_actions import ADMIN_ACTIONS, ADMINISTRATOR_POLICY, Admin
from sos.catalog.rules.security.identity_draft import IdentityDraft
from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.model import AccessKeyRecord
from sos.catalog.schema.security.identities import (
    AnyRecord,
    IdentityKind,
    IdentityRecord,
    PolicyRecord,
)
from sos.iam.actors import Actor, SignedCaller
from sos.iam.errors import InvalidInput
from sos.s3.access.administration import admin_denials
from sos.s3.access.policy.model import Policy
from sos.s3.access.principals.stored_principals import managed_policies, policies_of
from sos.s3.errors import AccessDenied


def guard_administrators(actor: Actor, draft: IdentityDraft) -> None:
    """Check the changes that ``actor`` has staged. Raises: AccessDenied, InvalidInput."""
    if actor.account:
        if any(_administers(draft, new) for _, new in draft.changes()):
            raise InvalidInput(message="Only the root account can have administrators.")
        return
    if isinstance(actor, SignedCaller):
        _check_permission(actor, draft)
    for _, new in draft.changes():
        for identity in _promoted(draft, new):
            _refuse_earlier_credentials(draft, identity)


def _promoted(draft: IdentityDraft, record: AnyRecord | None) -> Iterator[IdentityRecord]:
    """Yield the stored identities that begin to administer through ``record``."""
    if not isinstance(record, IdentityRecord | PolicyRecord) or not _administers(draft, record):
        return
    stored = IdentityReader(draft.view)
    old = stored.identity(record.unique_id) or stored.policy(record.unique_id)
    if old is None or _administers(stored, old):
        return
    if isinstance(record, IdentityRecord):
        yield record
    for holder in draft.referrers(record.account, record.unique_id):
        yield from _promoted(draft, holder)


def _refuse_earlier_credentials(draft: IdentityDraft, identity: IdentityRecord) -> None:
    if identity.kind is IdentityKind.ROLE:
        raise InvalidInput(
            message=f"This would promote everyone who has assumed the role {identity.name}. "
            "Create a new role together with its policy: see `sos role create --help`."
        )
    for key in draft.keys_of(identity.account, identity.unique_id):
        old = IdentityReader(draft.view).access_key(key.access_key)
        if old is None or not key.enabled:
            continue
        if (old.secret_key, old.sealed_secret) == (key.secret_key, key.sealed_secret):
            arguments = shlex.join([identity.name, key.access_key])
            raise InvalidInput(
                message=f"This would make {identity.name} an administrator, with a key that "
                "someone else may have issued. Create a new user, or run "
                f"`sos user key delete {arguments}`, repeat this change, and create a new key."
            )


def _check_permission(actor: SignedCaller, draft: IdentityDraft) -> None:
    denial = admin_denials(actor.caller, actor.context)[Admin.IDENTITIES]
    if not denial:
        return
    stored = IdentityReader(draft.view)
    for old, new in draft.changes():
        if (
            (old is not None and _is_protected(stored, old, actor))
            or (new is not None and _is_protected(draft, new, actor))
            or (old is None and _hides_builtin_policy(new))
        ):
            raise AccessDenied(
                message="This change affects an administrator's rights or credentials, so it needs "
                f"{Admin.IDENTITIES}: {denial}."
            )


def _is_protected(reader: IdentityReader, record: AnyRecord, actor: SignedCaller) -> bool:
    """Whether an administrator's rights or credentials depend on ``record``."""
    if isinstance(record, AccessKeyRecord):
        caller = actor.caller
        is_own = record.user == caller.key.user and caller.role is None
        return not is_own and _administers(reader, reader.identity(record.user))
    if not isinstance(record, IdentityRecord | PolicyRecord):
        return True  # Whoever controls an issuer or a token seal can impersonate anybody.
    if _administers(reader, record):
        return True
    policies = _policies(reader, record)
    has_deny = any(policy.covering(action) for policy in policies for action in ADMIN_ACTIONS)
    # Read from the view, because a draft would add every member that it reads to its command.
    stored = IdentityReader(reader.view)
    return has_deny and (_is_held_by_administrator(stored, record) or _is_claimable(stored, record))


def _is_held_by_administrator(
    reader: IdentityReader, record: IdentityRecord | PolicyRecord
) -> bool:
    return any(
        _administers(reader, holder) or _is_held_by_administrator(reader, holder)
        for holder in reader.referrers(record.account, record.unique_id)
    )


def _is_claimable(reader: IdentityReader, record: AnyRecord) -> bool:
    """Whether an administrator's sign-in could get the policy ``record`` through a claim.

    A token can name any policy, so this is true as soon as an issuer maps an administrative policy.
    """
    if not isinstance(record, PolicyRecord):
        return False
    mapped = (
        policy_id for provider in reader.providers() for policy_id in provider.mapped_policy_ids
    )
    return any(policy.administers for policy in managed_policies(reader, mapped))


def _hides_builtin_policy(record: AnyRecord | None) -> bool:
    return isinstance(record, PolicyRecord) and record.name.lower() == ADMINISTRATOR_POLICY.lower()


def _administers(reader: IdentityReader, record: AnyRecord | None) -> bool:
    """Whether a policy of ``record`` allows an administrative action.

    Denies, conditions and a disabled state are ignored, because a later change could remove them.
    """
    return any(policy.administers for policy in _policies(reader, record))


def _policies(reader: IdentityReader, record: AnyRecord | None) -> list[Policy]:
    if isinstance(record, PolicyRecord):
        return list(managed_policies(reader, [record.unique_id]))
    if not isinstance(record, IdentityRecord):
        return []
    holders = [record, *filter(None, map(reader.identity, record.groups))]
    return [policy for holder in holders for policy in policies_of(reader, holder)]

"""Finds and describes the policies that the groups of an issuer get. Pure."""

import shlex
from collections.abc import Sequence
from typing import Final

from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.model import AccountId
from sos.catalog.schema.security.identities import LEVEL_16_POLICIES, PolicyRecord, ProviderRecord
from sos.s3.access.policy.builtin import BUILTIN_POLICIES

EVERYONE: Final = ""  # In ``ProviderRecord.grants``, the group of all people of the issuer.
POLICIES_MAX: Final = 50  # Their ids must fit in a session token.


def policies_for(
    reader: IdentityReader, provider: ProviderRecord, names: Sequence[str]
) -> dict[str, str]:
    """Return the ids of the policies for these groups, each with its name and reason."""
    named = {
        policy_id: f"{name} (named by the claim)"
        for name in names
        if provider.matches_policy_names and (policy_id := named_by_claim(reader, name))
    }
    return named | mapped_policies(reader, provider, names)


def describe_rights(reader: IdentityReader, provider: ProviderRecord, group: str) -> str:
    """Say which policies a new sign-in gets through ``group``, and why."""
    granted = policies_for(reader, provider, [group])
    who = f"a member of {group}" if group else "everyone"
    if len(granted) > POLICIES_MAX:
        return f"{who} has more than {POLICIES_MAX} policies, and cannot sign in"
    text = f"at the next sign-in, {who} gets {', '.join(granted.values()) or 'no policy'}"
    text += f", and their {'other ' if group else ''}groups can add policies"
    if provider.matches_policy_names and (group == EVERYONE or named_by_claim(reader, group)):
        text += (
            "; a group also gets the policy of its own name, until you run "
            f"`sos issuer set {shlex.quote(provider.url)} --no-match-policy-names`"
        )
    return text


def mapped_policies(
    reader: IdentityReader, provider: ProviderRecord, names: Sequence[str]
) -> dict[str, str]:
    """Return the part of ``policies_for`` that an administrator has mapped explicitly."""
    return {
        policy_id: f"{name} (for {group or 'everyone'})"
        for group, policy_ids in provider.grants
        if group == EVERYONE or group in names
        for policy_id, name in policy_names(reader, policy_ids).items()
    }


def people_with_policy(reader: IdentityReader, policy: PolicyRecord) -> list[str]:
    """Describe the groups of every issuer that get ``policy`` at a sign-in."""
    is_claimable = named_by_claim(reader, policy.name) == policy.unique_id
    found = []
    for provider in reader.providers():
        for group, policy_ids in provider.grants:
            if policy.unique_id in policy_ids:
                who = f"group {group}" if group else "everyone"
                found.append(f"{who} of {provider.url}")
        if is_claimable and provider.sign_in and provider.matches_policy_names:
            found.append(f"any group {policy.name} of {provider.url} (named by the claim)")
    return found


def policy_names(reader: IdentityReader, policy_ids: Sequence[str]) -> dict[str, str]:
    """Return the name for each id whose policy still exists."""
    names = {policy_id: policy_id for policy_id in policy_ids if policy_id in BUILTIN_POLICIES}
    return names | {
        policy.unique_id: policy.name for policy in map(reader.policy, policy_ids) if policy
    }


def named_by_claim(reader: IdentityReader, name: str) -> str | None:
    """Return the id of the policy that a claim with this name selects, or None.

    The policy's path must be ``/``. Otherwise the right to create policies under some path would be
    enough to grant rights to people who sign in.
    """
    # An existing group must not gain a right because a release adds a policy with its name.
    if name in BUILTIN_POLICIES and name not in LEVEL_16_POLICIES:
        return name
    policy = reader.policy_named(AccountId(""), name)
    return policy.unique_id if policy and (policy.path, policy.name) == ("/", name) else None

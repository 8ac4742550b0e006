"""Decides which policies a person gets from an issuer's claim. A refusal is a TokenRefused."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sos.catalog.rules.identity_reader import IdentityReader
from sos.catalog.schema.model import AccountId
from sos.catalog.schema.security.identities import LEVEL_16_POLICIES, ProviderRecord
from sos.iam.oidc.tokens import TokenRefused, WebIdentity
from sos.s3.access.policy.builtin import BUILTIN_POLICIES

EVERYONE: Final = ""  # In ``ProviderRecord.grants``, the group of all people of the issuer.
POLICIES_MAX: Final = 50  # Their ids must fit in a session token.
_CLAIM_VALUES_MAX: Final = 1000  # The core looks up each one.


def claim_values(identity: WebIdentity, claim: str) -> tuple[str, ...]:
    """Return the names in a claim, which is a list or one string with commas."""
    value, names = identity.claim(claim), identity.values(claim)
    if value is None and identity.claim(f"_claim_names.{claim}") is not None:
        # Entra does this above 200 groups. The policy of an unseen group could deny something.
        raise TokenRefused(
            f"The issuer left the claim {claim!r} out of the token. An administrator can make it "
            "send only the groups that are assigned to this application."
        )
    if isinstance(value, str) and "," in value:
        # The whole string counts too, because the name of an LDAP group has commas.
        names = (value, *(name.strip() for name in value.split(",")))
    elif isinstance(value, str):
        names = (value.strip(),)
    if len(names) > _CLAIM_VALUES_MAX:
        raise TokenRefused(f"Your policy claim has more than {_CLAIM_VALUES_MAX} values.")
    return names


def granted_policies(
    reader: IdentityReader, provider: ProviderRecord, names: Sequence[str]
) -> dict[str, str]:
    """Return the ids of a person's policies, each with its name and the reason for it.

    Names must match exactly, because an issuer can have groups that differ only in case.
    """
    granted = {}
    for name in names:
        if policy_id := _named_by_claim(reader, name):
            granted[policy_id] = f"{name} (named by the claim)"
    granted |= mapped_policies(reader, provider, names)
    if len(granted) > POLICIES_MAX:
        raise TokenRefused(f"Your claim names more than {POLICIES_MAX} policies.")
    return granted


def mapped_policies(
    reader: IdentityReader, provider: ProviderRecord, names: Sequence[str]
) -> dict[str, str]:
    """Return the part of ``granted_policies`` that an administrator has mapped explicitly."""
    return {
        policy_id: f"{name} (for {group or 'everyone'})"
        for group, policy_ids in provider.grants
        if group == EVERYONE or group in names
        for policy_id, name in policy_names(reader, policy_ids).items()
    }


def policy_names(reader: IdentityReader, policy_ids: Sequence[str]) -> dict[str, str]:
    """Return the name for each id whose policy still exists."""
    names = {each: each for each in policy_ids if each in BUILTIN_POLICIES}
    return names | {each.unique_id: each.name for each in map(reader.policy, policy_ids) if each}


def _named_by_claim(reader: IdentityReader, name: str) -> str | None:
    """The path must be ``/``, so that the right to create policies under a path grants nothing."""
    # An existing group must not gain a right because a release adds a policy with its name.
    if name in BUILTIN_POLICIES and name not in LEVEL_16_POLICIES:
        return name
    policy = reader.policy_named(AccountId(""), name)
    return policy.unique_id if policy and (policy.path, policy.name) == ("/", name) else None

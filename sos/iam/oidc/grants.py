"""Decides which policies a person gets from an issuer's claim. A refusal is a TokenRefused."""

from collections.abc import Sequence
from typing import Final

from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.security.identities import ProviderRecord
from sos.iam.oidc.tokens import TokenRefused, WebIdentity
from sos.s3.access.reports.sign_on_groups import POLICIES_MAX, policies_for

_CLAIM_VALUES_MAX: Final = 1000  # The core looks up each one.


def claim_values(identity: WebIdentity, claim: str, *, reads_objects: bool) -> tuple[str, ...]:
    """Return the names in a claim, which is a list, one string with commas, or an object."""
    value = identity.claim(claim)
    names = identity.values(claim)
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
    elif isinstance(value, dict) and reads_objects:
        # Zitadel sends each role as a key, with an object of the organizations that grant it.
        names = tuple(key for key, held in value.items() if held is True or isinstance(held, dict))
    if len(names) > _CLAIM_VALUES_MAX:
        raise TokenRefused(f"Your policy claim has more than {_CLAIM_VALUES_MAX} values.")
    return names


def granted_policies(
    reader: IdentityReader, provider: ProviderRecord, names: Sequence[str]
) -> dict[str, str]:
    """Return the ids of a person's policies, each with its name and the reason for it.

    Names must match exactly, because an issuer can have groups that differ only in case.
    """
    granted = policies_for(reader, provider, names)
    if len(granted) > POLICIES_MAX:
        raise TokenRefused(f"Your claim names more than {POLICIES_MAX} policies.")
    return granted

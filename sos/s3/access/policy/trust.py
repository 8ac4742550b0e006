"""Checks that a trust policy does not open a role to every token of an issuer. Pure.

An issuer such as GitHub signs tokens for anyone, and for any audience.
"""

import re
from collections.abc import Iterable
from copy import replace
from typing import Final

from sos.catalog.schema.security.condition_keys import claim_key, is_claim
from sos.s3.access.policy.conditions import Condition
from sos.s3.access.policy.model import Effect, Policy, Statement
from sos.s3.access.policy.patterns import ESCAPE
from sos.s3.errors import MalformedPolicy

WEB_IDENTITY_ACTION: Final = "sts:assumerolewithwebidentity"
TAG_SESSION: Final = "sts:tagsession"
TRUST_ACTIONS: Final = (
    "sts:assumerole",
    WEB_IDENTITY_ACTION,
    "sts:setsourceidentity",
    TAG_SESSION,
)
_PROVIDER: Final = ":oidc-provider/"
# Every subject of GitHub Actions, GitLab CI or Kubernetes starts with one of these.
_SHARED_PREFIXES: Final = ("repo:", "project_path:", "system:serviceaccount:")
# A subject of GitHub, GitLab or HCP Terraform with a wildcard in the name of the customer.
_ANY_CUSTOMER: Final = re.compile(r"(?:org[a-z]*|(?:repo|project_path|organization):[^/:@]*)[*?]")
_SUBJECT_CLAIMS: Final = ("sub", "groups")
# An exact value of one of these claims also selects a customer's own workloads or people.
_OWNER_CLAIMS: Final = (
    *("repository", "repository_id", "repository_owner", "repository_owner_id"),  # GitHub
    *("namespace_id", "project_id"),  # GitLab
    *("terraform_organization_id", "terraform_project_id", "terraform_workspace_id"),
    *("oid", "roles"),  # Entra
    "hd",  # Google
)
CLIENT_CLAIM: Final = "aud (azp)"  # A token's azp, or else its audience.


def check_trust_statement(statement: Statement, principals: Iterable[str]) -> None:
    """Raise MalformedPolicy if a statement would trust too many tokens, or tests a foreign claim.

    An Allow for web identities must name its issuers, and restrict both the audience and the
    subject of each. A statement that names issuers may test only their claims. ``principals`` are
    as written, before they are bound to ids.
    """
    issuers = sorted(arn.partition(_PROVIDER)[2] for arn in principals if _PROVIDER in arn)
    if issuers:
        own_claims = tuple([claim_key(issuer, "") for issuer in issuers])
        for key in sorted(statement.condition_keys):
            if is_claim(key) and not key.startswith(own_claims):
                raise MalformedPolicy(
                    message=f"The key {key} in {statement} must start with {own_claims[0]}"
                )
    if statement.effect is Effect.DENY or not statement.covers(WEB_IDENTITY_ACTION):
        return
    if statement.principals is None:
        raise MalformedPolicy(
            message="sts:AssumeRoleWithWebIdentity needs an OIDC provider's ARN as the Federated"
            f" principal of {statement}, not *"
        )
    for issuer in issuers:
        for what, claims, others in (
            ("audience", ("aud",), ("oaud",)),
            ("subject or group", _SUBJECT_CLAIMS, _OWNER_CLAIMS),
        ):
            if not _restrictions(statement, issuer, (*claims, *others)):
                keys = [claim_key(issuer, claim) for claim in claims]
                raise MalformedPolicy(
                    message=f"The {what} is not restricted by {statement}. Add a condition on"
                    f" {' or '.join(keys)} with StringEquals, or with StringLike and a fixed"
                    f" start that not every token has. These claims also work: {', '.join(others)}."
                )


def with_aws_audience(statement: Statement) -> Statement:
    """If a statement requires ``:oaud``, make ``:aud`` test the token's ``azp``, as at AWS."""
    starts = [
        condition.key.removesuffix("oaud")
        for condition in statement.conditions
        if condition.key.endswith(":oaud") and _restricts(condition)
    ]
    keys = {f"{start}aud": start + CLIENT_CLAIM for start in starts}
    conditions = [
        replace(condition, key=keys.get(condition.key, condition.key))
        for condition in statement.conditions
    ]
    return replace(statement, conditions=tuple(conditions))


def without_oaud(statement: Statement) -> Statement:
    """Disable the conditions on ``:oaud`` in a trust policy that was stored below level 16.

    No token had that key then, so the conditions never matched. An upgrade must not open the role.
    """
    conditions = [
        replace(condition, key=f"{condition.key} (store the trust policy again to enable this key)")
        if condition.key.endswith(":oaud")
        else condition
        for condition in statement.conditions
    ]
    return replace(statement, conditions=tuple(conditions))


def open_to_other_customers(policy: Policy) -> str | None:
    """Describe a subject that is too wide for a new policy. Stored policies may have one."""
    for statement, issuer in _web_grants(policy):
        found = _restrictions(statement, issuer, (*_SUBJECT_CLAIMS, *_OWNER_CLAIMS))
        subjects = [
            condition
            for condition in found
            if condition.key.endswith(":sub") and condition.operator.endswith("Like")
        ]
        too_wide = [
            condition for condition in subjects if any(map(_ANY_CUSTOMER.match, condition.values))
        ]
        if too_wide and too_wide == found:
            return (
                f"The subject in {statement} also matches other customers of {issuer}. Write your"
                " whole name before a wildcard: repo:acme/*, repo:acme@* or organization:acme:*."
            )
    return None


def _web_grants(policy: Policy) -> Iterable[tuple[Statement, str]]:
    """Yield each Allow with each issuer whose audience it names."""
    for statement in policy.covering(WEB_IDENTITY_ACTION):
        for issuer, _, claim in (
            condition.key.rpartition(":") for condition in statement.conditions
        ):
            if statement.effect is Effect.ALLOW and claim in ("aud", "oaud"):
                yield statement, issuer


def _restrictions(statement: Statement, issuer: str, claims: Iterable[str]) -> list[Condition]:
    keys = {claim_key(issuer, claim) for claim in claims}
    return [
        condition
        for condition in statement.conditions
        if condition.key in keys and _restricts(condition)
    ]


def _restricts(condition: Condition) -> bool:
    """Whether the condition holds only for a claim that the policy's author has spelled out."""
    if any(template.keys for template in condition.templates):
        return False
    operator = condition.operator.removeprefix("ForAnyValue:")
    if operator == "StringLike":
        if condition.key.rpartition(":")[2] in _OWNER_CLAIMS:
            return not any("*" in pattern or "?" in pattern for pattern in condition.values)
        return all(map(_has_specific_start, condition.values))
    return operator in ("StringEquals", "StringEqualsIgnoreCase")


def _has_specific_start(pattern: str) -> bool:
    """Whether ``pattern`` has no wildcard, or starts with text that not every subject has."""
    start, wildcard, _ = ESCAPE.sub("_", pattern).replace("?", "*").partition("*")
    is_shared = any(prefix.startswith(start) for prefix in _SHARED_PREFIXES)
    return not wildcard or (any(map(str.isalnum, start)) and not is_shared)

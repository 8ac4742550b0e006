"""Checks that a trust policy does not open a role to every token of an issuer. Pure.

An issuer such as GitHub signs tokens for anyone, and for any audience.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from sos.s3.access.policy.conditions import Condition
from sos.s3.access.policy.keys import claim_key, is_claim
from sos.s3.access.policy.model import Effect, Statement
from sos.s3.access.policy.patterns import ESCAPE
from sos.s3.errors import MalformedPolicy

WEB_IDENTITY_ACTION: Final = "sts:assumerolewithwebidentity"
TRUST_ACTIONS: Final = (
    "sts:assumerole",
    WEB_IDENTITY_ACTION,
    "sts:setsourceidentity",
    "sts:tagsession",
)
_PROVIDER: Final = ":oidc-provider/"
# Every subject of GitHub Actions, GitLab CI or Kubernetes starts with one of these.
_SHARED_PREFIXES: Final = ("repo:", "project_path:", "system:serviceaccount:")


def check_trust_statement(statement: Statement, principals: Iterable[str]) -> None:
    """Check a statement, given its principals as written. Raises: MalformedPolicy."""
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
    restricted = {each.key for each in statement.conditions if _restricts(each)}
    for issuer in issuers:
        for what, claims in (("audience", ["aud"]), ("subject or group", ["sub", "groups"])):
            keys = [claim_key(issuer, claim) for claim in claims]
            if restricted.isdisjoint(keys):
                raise MalformedPolicy(
                    message=f"The {what} is not restricted by {statement}. Add a condition on"
                    f" {' or '.join(keys)} with StringEquals, or with StringLike and a fixed"
                    " start that not every token has."
                )


def _restricts(condition: Condition) -> bool:
    """Whether the condition holds only for a claim that the policy's author has spelled out."""
    if any(template.keys for template in condition.templates):
        return False
    operator = condition.operator.removeprefix("ForAnyValue:")
    if operator == "StringLike":
        return all(map(_has_specific_start, condition.values))
    return operator in ("StringEquals", "StringEqualsIgnoreCase")


def _has_specific_start(pattern: str) -> bool:
    start, wildcard, _ = ESCAPE.sub("_", pattern).replace("?", "*").partition("*")
    is_shared = any(prefix.startswith(start) for prefix in _SHARED_PREFIXES)
    return not wildcard or (any(map(str.isalnum, start)) and not is_shared)

"""Finds the prefixes that a principal's policies let it read in every request. Pure.

Most GETs then need one comparison instead of an evaluation. The result can only allow: a key
outside these prefixes gets the full evaluation.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sos.s3.access.actions import GET
from sos.s3.access.policy import S3_SCOPE, Effect

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from sos.s3.access.policy import Policy
    from sos.s3.access.principal import Principal

_PREFIXES_MAX: Final = 256  # for each layer; intersecting two layers takes quadratic time


def readable_prefixes(principal: Principal) -> tuple[str, ...]:
    """Return prefixes of ``BUCKET/KEY`` that the identity and each narrowing policy all allow."""
    layers: list[Iterable[Policy]] = [(policy,) for policy in principal.narrowing]
    if principal.policies is not None:
        layers.append(principal.policies)
    common: tuple[str, ...] = ("",)
    for layer in layers:
        allowed = _allowed_by(layer, principal.context)
        both = {*common, *allowed}
        common = tuple([one for one in both if one.startswith(common) and one.startswith(allowed)])
    return common


def _allowed_by(policies: Iterable[Policy], context: Mapping[str, str]) -> tuple[str, ...]:
    statements = [each for policy in policies for each in policy.covering(GET)]
    if any(statement.effect is Effect.DENY for statement in statements):
        return ()
    prefixes = [
        resource.path.open_prefix(context)
        for statement in statements
        if not (statement.conditions or statement.is_not_resources)
        for resource in statement.resources
        if resource.scope.matches(S3_SCOPE)
    ]
    return tuple([prefix for prefix in prefixes if prefix is not None][:_PREFIXES_MAX])

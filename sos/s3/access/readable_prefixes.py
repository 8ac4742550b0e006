"""Finds the prefixes that a principal's policies let it read from one client. Pure.

Most GETs then need two comparisons instead of an evaluation. The result can only allow: a key
outside these prefixes gets the full evaluation.
"""

from collections.abc import Iterable, Mapping
from itertools import chain
from typing import TYPE_CHECKING, Final, NamedTuple

from sos.catalog.schema.security.condition_keys import context_of_client
from sos.s3.access.actions import GET
from sos.s3.access.policy.model import S3_SCOPE, Effect, Policy, Statement

if TYPE_CHECKING:
    from sos.s3.access.principals.principal import Principal

_PREFIXES_MAX: Final = 256  # for each layer; intersecting two layers takes quadratic time
_CLIENTS_MAX: Final = 64  # for each principal; further clients get the full evaluation


class _Prefixes(NamedTuple):
    allowed: tuple[str, ...]
    excluded: tuple[str, ...]  # where a Deny may apply


class ReadablePrefixes:
    """The readable prefixes of one principal, computed on each client's first read."""

    __slots__ = ("_by_client", "_principal", "_uses_address")

    def __init__(self, principal: Principal) -> None:
        # The slashless form is the stricter one, so it is safe in every bucket.
        self._principal = principal.slashless or principal
        self._uses_address = "aws:sourceip" in principal.condition_keys
        self._by_client: dict[tuple[str, str], _Prefixes] = {}

    def allows(self, resource: str, address: str, scheme: str) -> bool:
        """Whether the policies allow every read of ``BUCKET/KEY`` by this client."""
        client = (address if self._uses_address else "", scheme)
        found = self._by_client.get(client)
        if found is None:
            if len(self._by_client) >= _CLIENTS_MAX:
                return False
            known = {**context_of_client(*client), **self._principal.fixed_context}
            found = self._by_client[client] = _principal_prefixes(self._principal, known)
        return resource.startswith(found.allowed) and not resource.startswith(found.excluded)


def _principal_prefixes(principal: Principal, known: Mapping[str, str]) -> _Prefixes:
    """Intersect the identity and each narrowing policy. Keys not ``known`` may have any value."""
    layers: list[Iterable[Policy]] = [(policy,) for policy in principal.narrowing]
    if principal.policies is not None:
        layers.append(principal.policies)
    common: tuple[str, ...] = ("",)
    excluded: tuple[str, ...] = ()
    for layer in layers:
        allowed, denied = _layer_prefixes(layer, known)
        both = {*common, *allowed}
        common = tuple(
            [prefix for prefix in both if prefix.startswith(common) and prefix.startswith(allowed)]
        )
        excluded += denied
    return _Prefixes(common, excluded)


def _layer_prefixes(policies: Iterable[Policy], known: Mapping[str, str]) -> _Prefixes:
    allowed: list[str] = []
    excluded: list[str] = []
    for statement in chain.from_iterable(policy.covering(GET) for policy in policies):
        decided = [
            condition
            for condition in statement.conditions
            if condition.key in known and not condition.templates
        ]
        if not all(condition.holds(known) for condition in decided):
            continue
        prefixes = _statement_prefixes(statement, known)
        if statement.effect is Effect.DENY:
            excluded += [prefix or "" for prefix in prefixes]  # Other patterns may match any key.
        elif len(decided) == len(statement.conditions):
            allowed += [prefix for prefix in prefixes if prefix is not None]
    if len(excluded) > _PREFIXES_MAX:
        excluded = [""]
    return _Prefixes(tuple(allowed[:_PREFIXES_MAX]), tuple(excluded))


def _statement_prefixes(statement: Statement, known: Mapping[str, str]) -> list[str | None]:
    """Return the prefix of each S3 resource, or None where no prefix describes it."""
    if statement.is_not_resources:
        return [None]
    resources = [resource for resource in statement.resources if resource.scope.matches(S3_SCOPE)]
    return [resource.path.open_prefix(known) for resource in resources]

"""Makes the restrictions of a policy from another cluster match users and roles by name. Pure.

Such a policy has ``Notes``. Only statements with a reference in ``Notes.names`` get the
subclasses of this module, so the evaluation of other statements costs nothing more.
"""

import json
from collections.abc import Mapping
from copy import replace
from functools import lru_cache

from msgspec.structs import asdict

from sos.s3.access.policy.conditions import Condition
from sos.s3.access.policy.model import Effect, PolicyRequest, Statement
from sos.s3.access.policy.references import IDENTITY_ARN, USER_ID, references


@lru_cache(maxsize=1024)
def names_of(arn: str) -> tuple[str, ...]:
    """Return the name of a user or role in its account, and in any account. Other ARNs have none.

    A name omits the path and the case, which do not distinguish identities.
    """
    found = IDENTITY_ARN.fullmatch(arn)
    if found is None:
        return ()
    number, kind, name = found.groups()
    return f"{number}:{kind}/{name.lower()}", f"*:{kind}/{name.lower()}"


def _is_caller(names: frozenset[str], context: Mapping[str, str]) -> bool:
    return not names.isdisjoint(names_of(context.get("aws:principalarn", "")))


class _StatementByName(Statement, frozen=True, kw_only=True):
    namesakes: frozenset[str]

    def _names(self, request: PolicyRequest) -> bool:
        return _is_caller(self.namesakes, request.context) or super()._names(request)


class _ConditionByName(Condition, frozen=True, kw_only=True):
    namesakes: tuple[tuple[str, frozenset[str]], ...]  # Values, and the names that they stand for.

    def holds(self, context: Mapping[str, str]) -> bool:
        for text, names in self.namesakes:
            if not _is_caller(names, context):
                continue
            _, colon, session = context[USER_ID].partition(":")
            alias = text.partition(":")[0] + colon + session if self.key == USER_ID else text
            if self._meets(alias, context) is not self.is_negated:
                return not self.is_negated
        return super().holds(context)


def with_namesakes(statement: Statement, by_name: Mapping[str, str]) -> Statement:
    """Apply ``Notes.names`` to the references that restrict. They never widen a grant."""
    noted = {
        reference: frozenset(by_name[reference.text].split())
        for reference in references([json.loads(statement.text)])
        if not reference.is_grant and reference.text in by_name
    }

    def extended(condition: Condition) -> Condition:
        is_grant = condition.is_negated is (statement.effect is Effect.DENY)
        namesakes = tuple(
            (reference.text, names)
            for reference, names in noted.items()
            if reference.key == condition.key
        )
        if is_grant or not namesakes or condition.operator == "Null":
            return condition
        return _ConditionByName(**asdict(condition), namesakes=namesakes)

    statement = replace(statement, conditions=tuple(map(extended, statement.conditions)))
    if principals := frozenset().union(
        *(names for reference, names in noted.items() if not reference.key)
    ):
        return _StatementByName(**asdict(statement), namesakes=principals)
    return statement

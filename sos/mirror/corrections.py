"""Finds the commands that reduce the rights of a user or role to those at a mirror's source.

SOS only suggests these commands. It first applies them to a copy of the record, and checks that no
excess rights remain.
"""

import shlex
from collections.abc import Iterable, Iterator
from copy import replace
from typing import Final

from msgspec import Struct

from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.security.identities import IdentityRecord
from sos.iam.access_levels import Access
from sos.iam.bucket_grants import (
    POLICY_NAME,
    covers,
    grants_without_history,
    stored_grants,
    write_grants,
)
from sos.mirror.rule_comparison import RuleComparison
from sos.s3.access.policy.model import Effect
from sos.s3.access.policy.patterns import WILDCARD
from sos.s3.access.reports.holders import IdentityHolder
from sos.s3.access.reports.sign_on_groups import policy_names
from sos.service.mirror.messages import Layers
from sos.shared.iam_results import ALL_BUCKETS, BucketGrant

_PREFIXES_MAX: Final = 20
_LEVELS: Final[tuple[Access, ...]] = ("write", "deploy", "read")


class Correction(Struct, frozen=True):
    commands: list[str]
    result: IdentityRecord  # The record after the commands.
    is_local: bool  # Whether the rights in other buckets stay as they are.
    lost: str  # Verbs for what both sites allow, but no grant can give back.


def command(words: Iterable[str], *names: str) -> str:
    """Return a `sos` command line, quoted for a shell. ``names`` are its positional arguments."""
    separator = ["--"] if any(name.startswith("-") for name in names) else []
    return shlex.join(["sos", *words, *separator, *names])


def narrowing(
    comparison: RuleComparison, record: IdentityRecord, there: Layers
) -> Correction | None:
    """Return commands that remove the excess rights, or None if none were found.

    The commands remove each policy, group and grant that allows more than ``there``. They then add
    the grants that stay within both the source's rights and the current ones.
    """
    return _Narrowing(comparison, record, there).correction()


class _Narrowing:
    def __init__(self, comparison: RuleComparison, record: IdentityRecord, there: Layers) -> None:
        self._comparison = comparison
        self._record = record
        self._there = there
        self._here = self._layers(record)
        self._denies = tuple(rule for rule in self._here[0] if rule.is_deny)
        self._without_policies = replace(
            record, inline_policies=(), attached_policies=(), groups=()
        )
        self._result = record
        self._kept: set[BucketGrant] = set()  # The grants that no command removes.
        self._commands: list[str] = []
        self._is_local = True

    def correction(self) -> Correction | None:
        # None if the policy that stores the grants was edited by hand.
        grants = stored_grants(self._record)
        self._remove_policies(keeps_grants=grants is not None)
        if grants is not None:
            self._narrow_grants(set(grants))
        if not self._commands:
            return None
        result = self._layers(self._result)
        if self._comparison.only_here(result, self._there):
            return None
        # A request must pass every layer, so the joined layers allow what both sites allow.
        lost = self._comparison.only_there(result, self._here + self._there)
        return Correction(self._commands, self._result, self._is_local, lost)

    def _remove_policies(self, *, keeps_grants: bool) -> None:
        record = self._record
        reader = IdentityReader(self._comparison.rows)
        kind = record.kind.name.lower()
        for policy in record.inline_policies:
            if keeps_grants and policy[0].lower() == POLICY_NAME:
                continue
            if self._is_removable(replace(self._without_policies, inline_policies=(policy,))):
                kept = tuple(inline for inline in self._result.inline_policies if inline != policy)
                self._result = replace(self._result, inline_policies=kept)
                self._add_command([kind, "delete-policy"], record.name, policy[0])
        for policy_id, name in policy_names(reader, record.attached_policies).items():
            if self._is_removable(replace(self._without_policies, attached_policies=(policy_id,))):
                attached = _without(self._result.attached_policies, policy_id)
                self._result = replace(self._result, attached_policies=attached)
                self._add_command([kind, "detach"], record.name, name)
        for group in filter(None, map(reader.identity, record.groups)):
            if self._is_removable(replace(self._without_policies, groups=(group.unique_id,))):
                groups = _without(self._result.groups, group.unique_id)
                self._result = replace(self._result, groups=groups)
                self._add_command(["group", "remove-user"], group.name, record.name)
        self._is_local = not self._commands

    def _narrow_grants(self, grants: set[BucketGrant]) -> None:
        """Remove the ``grants`` that allow too much, then add those that both sites allow."""
        bucket = self._comparison.bucket.name
        kind = self._record.kind.name.lower()
        self._kept = set(grants)
        for name in (bucket, ALL_BUCKETS):
            named = {grant for grant in grants if grant.bucket == name}
            if not (removed := set(filter(self._is_excessive, named))):
                continue
            prefixes = sorted({grant.prefix for grant in removed})
            flags = ["--bucket", name]
            if removed == named or "" in prefixes:  # No flag selects only the whole bucket's grant.
                removed = named
            else:
                removed = {grant for grant in named if grant.prefix in prefixes}
                flags += [f"--prefix={prefix}" for prefix in prefixes]
            grants -= removed
            self._kept -= removed
            self._is_local &= name == bucket
            self._add_command([kind, "remove-access", *flags], self._record.name)
        self._result = self._with_grants(self._result, grants)
        for grant in self._candidates():
            alone = self._with_grants(self._without_policies, {grant})
            if any(covers(held, grant) for held in grants):
                continue
            if not self._exceeds(alone, self._layers(self._result)):
                continue  # Another policy already allows it.
            if not (self._exceeds(alone, self._there) or self._exceeds(alone, self._here)):
                grants.add(grant)
                self._result = self._with_grants(self._result, grants)
                flags = ["--bucket", bucket, "--access", grant.access]
                flags += [f"--prefix={grant.prefix}"] if grant.prefix else []
                self._add_command([kind, "add-access", *flags], self._record.name)

    def _is_excessive(self, grant: BucketGrant) -> bool:
        return self._exceeds(self._with_grants(self._without_policies, {grant}), self._there)

    def _candidates(self) -> Iterator[BucketGrant]:
        """Yield grants on the bucket and on the prefixes of both sites' rules, widest first."""
        layers = (*self._there[:1], *self._here)
        rules = (rule for layer in layers for rule in layer if not rule.is_deny)
        starts = {key[:-1] for rule in rules for key in rule.keys if key.endswith("*")}
        prefixes = {text for text in starts if text.isprintable() and not WILDCARD.search(text)}
        for prefix in sorted({"", *prefixes})[: _PREFIXES_MAX + 1]:
            for access in _LEVELS:
                if not (prefix and access == "deploy"):
                    yield BucketGrant(self._comparison.bucket.name, prefix, access)

    def _is_removable(self, part: IdentityRecord) -> bool:
        """Whether the policies of ``part`` allow too much and contain no Deny.

        Removing a Deny could open this bucket or another one.
        """
        policies = IdentityHolder(part).principal(self._comparison.rows).policies or ()
        has_deny = any(
            statement.effect is Effect.DENY
            for policy in policies
            for statement in policy.statements
        )
        has_deny |= any(policy.kms_denies for policy in policies)
        return not has_deny and self._exceeds(part, self._there)

    def _exceeds(self, part: IdentityRecord, limit: Layers) -> bool:
        """Whether the policies of ``part`` allow more than ``limit``, given the record's Denies."""
        (rules,) = self._layers(part)
        return bool(self._comparison.only_here((rules + self._denies,), limit))

    def _with_grants(self, record: IdentityRecord, grants: set[BucketGrant]) -> IdentityRecord:
        """Return ``record`` as the commands would leave it with these grants."""
        document = write_grants(grants, without_history=self._without_history())
        policies = record.inline_policies
        others = tuple(inline for inline in policies if inline[0].lower() != POLICY_NAME)
        written = ((POLICY_NAME, document),) if grants else ()
        return replace(record, inline_policies=others + written)

    def _without_history(self) -> set[BucketGrant]:
        """A kept grant stays as it is. A new one includes the history."""
        return grants_without_history(self._record) & self._kept

    def _layers(self, record: IdentityRecord) -> Layers:
        return self._comparison.here(IdentityHolder(record))

    def _add_command(self, words: list[str], *names: str) -> None:
        self._commands.append(command([*words, *self._comparison.account_flags], *names))


def _without(unique_ids: tuple[str, ...], removed: str) -> tuple[str, ...]:
    return tuple(unique_id for unique_id in unique_ids if unique_id != removed)

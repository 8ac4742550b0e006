"""Reduces the rights of users, roles and keys in one bucket to rules that two sites can compare.

A rule contains no cluster-specific id and no name of another bucket. Conditions on the caller are
evaluated here. Every other condition is replaced by a digest, because its value can be a secret.
The rules serve only for reports, and never authorize a request.
"""

import hashlib
import json
from collections.abc import Iterable, Iterator, Mapping
from copy import replace
from functools import lru_cache
from itertools import chain
from typing import Final

from sos.base.names.admin_actions import ADMIN_ACTIONS
from sos.catalog.schema.model import AccessKeyRecord, BucketRecord
from sos.catalog.schema.security.condition_keys import PRINCIPAL_TAG_PREFIX, RESOURCE_ACCOUNT_KEYS
from sos.catalog.store.reading.row_reader import RowReader
from sos.s3.access.actions import BYPASS, GET, LIST, PUT
from sos.s3.access.limited_keys import is_limited
from sos.s3.access.policy.conditions import Condition
from sos.s3.access.policy.kms_denies import CALLER_ACCOUNT, KMS_ACTIONS, OBJECT_ARN
from sos.s3.access.policy.model import Effect, Policy, Statement
from sos.s3.access.policy.patterns import Pattern, Template, unescape_pattern
from sos.s3.access.policy.references import values_of
from sos.s3.access.principals.principal import Principal, principal_of
from sos.s3.access.reports.granting import CREATE_KEY, GRANTING_ACTIONS, own_paths
from sos.s3.access.reports.holders import Holder, KeyHolder, SignOnHolder
from sos.s3.access.reports.prediction import OPERATIONS, Target, exceeded_limit
from sos.s3.protection.description import paths_in
from sos.s3.routing.declaration import KeyScope
from sos.s3.routing.operations import READ_SNAPSHOT
from sos.service.mirror.messages import Layers, Rule, SourceRights


def _actions_with(*scopes: KeyScope) -> frozenset[str]:
    chosen = (actions for declared, actions in OPERATIONS.values() if declared.key_scope in scopes)
    return frozenset().union(*chosen)


_ON_OBJECTS: Final = _actions_with(KeyScope.OBJECT, KeyScope.EACH_KEY) | {BYPASS}
_LISTINGS: Final = frozenset({LIST, "s3:listbucketversions"})
# Its rules keep s3:prefix as an opaque condition, because a site of 0.9.0 compares them in that
# form. ``uploads_by_prefix`` resolves the condition where the rules are compared.
LIST_UPLOADS: Final = "s3:listbucketmultipartuploads"
_ON_BUCKET: Final = _actions_with(KeyScope.BUCKET, KeyScope.LISTING) - _ON_OBJECTS - _LISTINGS
PREFIX_HISTORY: Final = f"{READ_SNAPSHOT}/prefix"  # READ_SNAPSHOT for the keys of a rule.
COMPARED_ACTIONS: Final = tuple(
    sorted(
        {*_ON_OBJECTS, *_LISTINGS, *_ON_BUCKET, *ADMIN_ACTIONS, *GRANTING_ACTIONS, PREFIX_HISTORY}
    )
)
_ALL_KEYS: Final = ("*",)
# These condition keys differ between the members of a sign-on group.
_PERSONAL_KEYS: Final = ("aws:principalarn", "aws:userid")


class RuleReader:
    """Builds the rules for one bucket. Bit ``n`` of a rule's mask stands for ``actions[n]``."""

    def __init__(
        self,
        rows: RowReader,
        bucket: BucketRecord,
        actions: tuple[str, ...],
        *,
        drops_leading_slash: bool,
    ) -> None:
        self._rows = rows
        self._drops_leading_slash = drops_leading_slash
        self._bucket = bucket
        # What a policy must name to cover each bit.
        self._actions = tuple(READ_SNAPSHOT if name == PREFIX_HISTORY else name for name in actions)
        self._account = principal_of(bucket.owner, rows.formation().owner_id)
        self._on_objects = self._mask(_ON_OBJECTS)
        self._listings = self._mask(_LISTINGS)
        self._on_bucket = self._mask(_ON_BUCKET.union(ADMIN_ACTIONS))
        self._of_account = self._mask(_ON_OBJECTS | _LISTINGS | _ON_BUCKET)
        self._granting = self._mask(frozenset(GRANTING_ACTIONS))
        self._creating_keys = self._mask(frozenset({CREATE_KEY}))
        self._reading_past = self._mask(frozenset({READ_SNAPSHOT}))
        self._prefix_history = 1 << actions.index(PREFIX_HISTORY)
        self._mask_by_limits: dict[tuple[bool, ...], int] = {}

    def principal(self, holder: Holder) -> Principal:
        """Return the holder's principal, as the authorizer evaluates it in this bucket."""
        principal = holder.principal(self._rows)
        return (self._drops_leading_slash and principal.slashless) or principal

    def layers(self, holder: Holder, principal: Principal) -> Layers:
        """Return one layer for the identity's policies, and more for a key's policy and limits."""
        if isinstance(holder, SignOnHolder):
            shared = {
                key: text for key, text in principal.context.items() if key not in _PERSONAL_KEYS
            }
            principal = replace(principal, context=shared)
        layers: list[tuple[Rule, ...]] = [(make_rule(self._of_account, _ALL_KEYS),)]
        if principal.policies is not None:
            own = (statement for policy in principal.policies for statement in policy.statements)
            layers = [self._rules(own, principal)]
        layers += [self._rules(policy.statements, principal) for policy in principal.narrowing]
        if isinstance(holder, KeyHolder) and is_limited(holder.key):
            layers.append(self._limits(holder.key))
        layers[0] += self._kms_rules(principal)
        return tuple(layers)

    def of_bucket(self, policy: Policy | None, principal: Principal) -> tuple[Rule, ...]:
        """Return the Denies of a bucket policy for ``principal``, and its direct grants."""
        request = principal.request("", "", {})
        if policy is None:
            return ()
        statements = (
            statement
            for statement in policy.statements
            if statement.is_for(request)
            if statement.effect is Effect.DENY or not statement.is_delegated(principal.identity_id)
        )
        return self._rules(statements, principal)

    def _mask(self, chosen: frozenset[str]) -> int:
        return sum(1 << bit for bit, action in enumerate(self._actions) if action in chosen)

    def _kms_rules(self, principal: Principal) -> tuple[Rule, ...]:
        """Return one rule whose condition is a digest of the Denies on the KMS key, if any apply.

        The rule has no actions, so it changes no comparison of rules, also at a site of 0.9.0.
        """
        accounts = dict.fromkeys((CALLER_ACCOUNT, *RESOURCE_ACCOUNT_KEYS), self._account.number)
        known = {**principal.context, **accounts}
        denies: set[str] = set()
        for statement, exempt_names in principal.kms_denies:
            undecided = undecided_conditions(statement, known)
            if undecided is None or _also_denies_objects(statement):
                continue
            conditions = make_rule(0, (), conditions=undecided).conditions
            exempt = sorted(pattern.text for pattern in exempt_names)
            bucket = self._bucket.name if OBJECT_ARN in statement.condition_keys else ""
            actions = filter(statement.covers, KMS_ACTIONS)
            denies.update(ascii((action, conditions, exempt, bucket)) for action in actions)
        rule = make_rule(0, (), is_deny=True)._replace(conditions=(_digest("Deny", "kms", denies),))
        return (rule,) if denies else ()

    def _limits(self, key: AccessKeyRecord) -> tuple[Rule, ...]:
        """Express a key's limits on buckets, prefixes and the access level as rules."""
        if key.buckets and self._bucket.name not in key.buckets:
            return ()
        limits = (key.read_only, key.objects_only, bool(key.prefixes))
        if limits not in self._mask_by_limits:
            target = Target(self._bucket.name, prefix=min(key.prefixes, default=""))
            allowed = set() if key.read_only or key.objects_only else {BYPASS}
            for declaration, actions in OPERATIONS.values():
                if not exceeded_limit(key, declaration, target):
                    allowed.update(actions)
            self._mask_by_limits[limits] = self._mask(frozenset(allowed))
        mask = self._mask_by_limits[limits]
        keys = [f"{prefix}*" for prefix in key.prefixes] or _ALL_KEYS
        on_objects = make_rule(mask & ~self._on_bucket, keys)
        on_bucket = make_rule(mask & self._on_bucket, _ALL_KEYS)
        return on_objects, on_bucket

    def _rules(self, statements: Iterable[Statement], principal: Principal) -> tuple[Rule, ...]:
        known = {**principal.context, **dict.fromkeys(RESOURCE_ACCOUNT_KEYS, self._account.number)}
        rules: set[Rule] = set()
        for statement in statements:
            rules.update(self._bucket_rules(statement, known))
            # Neither narrowed credentials nor a bucket policy can allow a change of identities.
            if not (principal.narrowing or statement.is_of_bucket):
                rules.update(self._on_identities(statement, principal, known))
        return tuple(sorted(rule for rule in rules if rule.actions))

    def _on_identities(
        self, statement: Statement, principal: Principal, known: Mapping[str, str]
    ) -> Iterator[Rule]:
        """Yield the rules for ``GRANTING_ACTIONS``.

        The keys of these rules are the paths of IAM ARNs in the owner's account, such as
        "user/alice".
        """
        mask = _covered_mask(statement, self._actions) & self._granting
        if not mask or (undecided := undecided_conditions(statement, known)) is None:
            return
        scope = f"arn:aws:iam::{self._account.number}"
        resources = (resource for resource in statement.resources if resource.scope.matches(scope))
        paths = {_with_variables_resolved(resource.path, known).text for resource in resources}
        # Remove the account number, which differs between the sites, from values such as those of
        # iam:PolicyARN.
        conditions = [
            replace(test, values=tuple(text.replace(scope, "") for text in test.values))
            for test in undecided
        ]
        is_inverted = statement.is_not_resources
        is_deny = statement.effect is Effect.DENY
        # A principal gains no rights by creating a key for itself, so that action counts only on
        # other identities.
        others = paths if is_deny or is_inverted else paths - own_paths(principal)
        if others != paths:
            if others:
                yield make_rule(mask & self._creating_keys, others, conditions=conditions)
            mask &= ~self._creating_keys
        if paths or is_inverted:
            yield make_rule(mask, paths, is_inverted, is_deny, conditions)

    def _bucket_rules(self, statement: Statement, known: Mapping[str, str]) -> Iterator[Rule]:
        """Yield separate rules for objects, for the bucket, and for listings."""
        filled = (
            resource._replace(path=_with_variables_resolved(resource.path, known))
            for resource in statement.resources
        )
        paths = {path for resource in filled for path in paths_in(resource, self._bucket.name)}
        is_inverted = statement.is_not_resources
        if not paths and not is_inverted:
            return
        if (undecided := undecided_conditions(statement, known)) is None:
            return
        mask = _covered_mask(statement, self._actions)
        is_deny = statement.effect is Effect.DENY
        keys = [path[1:] for path in paths if path]
        if keys or is_inverted:
            yield make_rule(mask & self._on_objects, keys, is_inverted, is_deny, undecided)
        covers_bucket = ("" in paths) != is_inverted
        if not covers_bucket:
            return
        prefix = next(filter(_is_prefix_pattern, undecided), None)
        others = [test for test in undecided if test is not prefix]
        if prefix and not is_deny and mask == self._reading_past:
            yield make_rule(self._prefix_history, prefix.values, conditions=others)
            return
        yield make_rule(mask & self._on_bucket, _ALL_KEYS, False, is_deny, undecided)
        listed = prefix.values if prefix else _ALL_KEYS
        yield make_rule(mask & self._listings, listed, False, is_deny, others)


def kms_digests(layers: Layers) -> set[tuple[bytes, ...]]:
    """Return a value that is equal for two holders with the same Denies on the KMS key."""
    return {rule.conditions for rule in chain(*layers) if rule.is_deny and not rule.actions}


def _also_denies_objects(statement: Statement) -> bool:
    """Whether a Deny on the KMS key refuses nothing beyond what its rules for objects refuse."""
    return (
        statement.covers(GET)
        and statement.covers(PUT)
        and "*" in values_of(json.loads(statement.text), "Resource")
        and not any(key.startswith("s3:") for key in statement.condition_keys)
    )


def undecided_conditions(statement: Statement, known: Mapping[str, str]) -> list[Condition] | None:
    """Return the conditions that the facts in ``known`` cannot decide.

    Return None if one of the decidable conditions is false, because the statement then never
    applies.
    """
    undecided = [test for test in statement.conditions if not _is_about_caller(test, known)]
    decided = (test for test in statement.conditions if test not in undecided)
    return undecided if all(test.holds(known) for test in decided) else None


def has_all_actions(rights: SourceRights) -> bool:
    """Whether ``rights`` can be compared. Those from a source before 0.9.0 cannot."""
    return PREFIX_HISTORY in rights.actions


@lru_cache(maxsize=1024)
def uploads_by_prefix(first: Layers, second: Layers, mask: int) -> tuple[Layers, Layers]:
    """Give the rules for ``LIST_UPLOADS``, the bit in ``mask``, keys instead of a prefix condition.

    A digest does not reveal its prefixes. But a grant on folders has the same patterns as the keys
    of its other rules, so the digest can be recognized.
    """
    key_lists = {rule.keys for layer in (*first, *second) for rule in layer}
    keys_by_digest = {_digest("StringLike", "s3:prefix", keys): keys for keys in key_lists}

    def resolved(rule: Rule) -> Iterator[Rule]:
        actions = int.from_bytes(rule.actions, "little")
        digest = next(filter(keys_by_digest.__contains__, rule.conditions), None)
        if digest is None or not actions & mask:
            yield rule
            return
        others = tuple(condition for condition in rule.conditions if condition != digest)
        yield rule._replace(actions=_packed(mask), keys=keys_by_digest[digest], conditions=others)
        if actions != mask:
            yield rule._replace(actions=_packed(actions & ~mask))

    def in_layers(layers: Layers) -> Layers:
        return tuple(tuple(chain.from_iterable(map(resolved, layer))) for layer in layers)

    return in_layers(first), in_layers(second)


@lru_cache(maxsize=4096)
def _covered_mask(statement: Statement, actions: tuple[str, ...]) -> int:
    return sum(1 << bit for bit, action in enumerate(actions) if statement.covers(action))


def _with_variables_resolved(
    path: Pattern | Template, known: Mapping[str, str]
) -> Pattern | Template:
    return path if isinstance(path, Pattern) else path.pattern(known) or path


def _is_about_caller(condition: Condition, known: Mapping[str, str]) -> bool:
    keys = {condition.key}.union(*(template.keys for template in condition.templates))
    return all(
        key in known or key.startswith((PRINCIPAL_TAG_PREFIX, "aws:username")) for key in keys
    )


def _is_prefix_pattern(condition: Condition) -> bool:
    is_pattern = condition.operator == "StringLike" and not condition.templates
    return is_pattern and condition.key == "s3:prefix"


def make_rule(
    mask: int,
    keys: Iterable[str],
    is_inverted: bool = False,
    is_deny: bool = False,
    conditions: Iterable[Condition] = (),
) -> Rule:
    """Return a rule in canonical form, with a digest in place of each condition."""
    digests = (_digest(test.operator, test.key, test.values) for test in conditions)
    patterns = (unescape_pattern(key).encode(errors="replace").decode() for key in keys)
    return Rule(
        is_deny, _packed(mask), tuple(sorted(patterns)), is_inverted, tuple(sorted(digests))
    )


def _digest(operator: str, key: str, values: Iterable[str]) -> bytes:
    text = ascii((operator, key, sorted(values)))
    return hashlib.blake2b(text.encode(), digest_size=8).digest()


def _packed(mask: int) -> bytes:
    return mask.to_bytes((mask.bit_length() + 7) // 8, "little")

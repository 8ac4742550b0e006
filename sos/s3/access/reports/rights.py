"""Summarizes what a principal may do in each bucket, by the decisions that requests use.

Buckets that no policy or limit tells apart get the same decisions. A pattern such as ``logs-*`` or
``*`` is therefore evaluated once, as if it were a bucket's name. So are buckets that have the
same rules, such as public ones. The ACLs of objects count only for one bucket.
"""

from collections import defaultdict
from collections.abc import Generator, Hashable, Iterable, Iterator, Mapping
from functools import cached_property
from typing import Final

from sos.base.names.admin_actions import Admin
from sos.catalog.schema.model import AccessKeyRecord, ObjectRecord
from sos.s3.access.actions import GET, LIST
from sos.s3.access.buckets.acl import OWN_OBJECT_ACTIONS
from sos.s3.access.decisions import Decision, Grant, decide
from sos.s3.access.kms import kms_limits
from sos.s3.access.limited_keys import allows_key, is_limited
from sos.s3.access.permissions import BucketRules
from sos.s3.access.policy.model import S3_SCOPE, Effect, Policy
from sos.s3.access.policy.patterns import WILDCARD, Pattern, Template
from sos.s3.access.principals.principal import Principal
from sos.s3.access.reports.granting import CREATE_KEY, GRANTING_ACTIONS, own_paths
from sos.s3.access.reports.listed_prefixes import listed_prefixes
from sos.s3.access.reports.prediction import (
    OPERATIONS,
    Target,
    exceeded_limit,
    predict,
    resolved_principal,
)
from sos.s3.access.reports.rules_index import IndexEntry, RulesIndex
from sos.s3.routing.declaration import KeyScope
from sos.s3.routing.operations import READ_SNAPSHOT

# Lifecycle rules and suspended versioning discard versions, and a policy can grant anything.
_CONFIGURE: Final = (
    *("PutBucketLifecycleConfiguration", "PutBucketVersioning"),
    *("PutBucketPolicy", "PutBucketAcl", "DeleteBucket"),
)
_ABILITIES: Final = {
    "list": ("ListObjectsV2",),
    "read": ("GetObject",),
    "write": ("PutObject",),
    "delete": ("DeleteObject",),
    "delete versions": ("DeleteObjectVersion",),
    "read snapshots": ("ListSnapshots",),
    "take snapshots": ("CreateSnapshot",),
    "delete snapshots": ("DeleteSnapshot",),
    "deploy": ("DeployWebsite",),
    "configure": _CONFIGURE,
    "mirror": ("OpenMirrorRound",),
}
# Evaluated only if none of ``_ABILITIES`` holds, so that a summary of "nothing" is true.
_OTHERS: Final = {"other operations": tuple(OPERATIONS)}
_DESTRUCTIVE: Final = frozenset({"delete versions", "delete snapshots", "configure"})
_KEY_SCOPES: Final = (KeyScope.OBJECT, KeyScope.EACH_KEY, KeyScope.LISTING)
_COMPARISONS_MAX: Final = 50_000  # buckets times resources
_FOLDERS_MAX: Final = 16  # Each costs several evaluations.
_OTHER_FOLDER: Final = "\0"  # stands for the keys that no policy names

# The prefixes under which an ability always holds, or None if conditions or patterns decide.
_Extent = tuple[str, ...] | None
_WHOLE_BUCKET: Final = ("",)


class RightsSummary:
    """The rights of one principal with one key. ``evaluate`` finds them."""

    def __init__(
        self, principal: Principal, key: AccessKeyRecord, context: Mapping[str, str]
    ) -> None:
        self._principal = principal
        self._key = key
        self._context = context
        self._paths = set(self._paths_in((*(principal.policies or ()), *principal.narrowing)))
        # The names and patterns of buckets in the key's limits, or else in the policies.
        self.named = set(key.buckets) or {path.partition("/")[0] for path in self._paths} - {"*"}
        self._patterns = [Pattern(name) for name in self.named if WILDCARD.search(name)]
        self._wildcard_paths = [*filter(None, map(_split_at_bucket_wildcard, self._paths))]
        self._exact_names = {path.partition("/")[0] for path in self._paths}.union(key.buckets)
        self._found: dict[str, dict[str, _Extent]] = {}
        self._is_evaluated = False
        self._without_statements: Decision | None = None

    def evaluate(self, buckets: RulesIndex, *, omits_public: bool = False) -> Iterator[None]:
        """Find the rights in short steps, between which the caller can run other work."""
        names = yield from self._candidates(buckets)
        self._is_evaluated = (len(names) + 1) * len(self._paths) <= _COMPARISONS_MAX
        if not self._is_evaluated:
            return
        by_class: dict[Hashable, dict[str, _Extent]] = {}
        for name in ("*", *sorted(names, key=lambda name: (not WILDCARD.search(name), name))):
            yield
            entry = buckets.entries.get(name)
            rules = entry.rules if entry else None
            if omits_public and entry and entry.private:
                rules = entry.private
            if rules and not self._may_differ(rules):
                continue
            bucket_class = self._class_of(entry) if entry else name
            if bucket_class not in by_class:
                by_class[bucket_class] = yield from self._all_abilities(name, rules)
            self._add(name, rules, by_class[bucket_class])

    def classify(
        self, buckets: RulesIndex, pattern: Pattern
    ) -> Iterator[tuple[str, Hashable] | None]:
        """Yield each bucket that matches and may allow more than ``*``, with its class.

        In all buckets of one class, the principal has the same rights and the statements have the
        same Sids. A step that finds no bucket yields None, so that the caller can run other work or
        give up.
        """
        names = yield from self._candidates(buckets)
        for name in sorted(names):
            entry = buckets.entries.get(name)
            if entry and pattern.matches(name) and self._may_differ(entry.rules):
                statements = entry.rules.policy.statements if entry.rules.policy else ()
                yield name, (self._class_of(entry), *(row.sid for row in statements))
            else:
                yield None

    def _candidates(self, buckets: RulesIndex) -> Generator[None, None, set[str]]:
        """Return the buckets and patterns whose rights may differ from those in ``*``."""
        names = self.named | buckets.affecting(self._principal)
        if self._key.prefixes and not self._key.buckets:
            names.update(name for name, row in buckets.entries.items() if self._voids(row.rules))
        for pattern in self._patterns:
            names.update(filter(pattern.matches, buckets.entries))
            yield
        return names

    def evaluate_bucket(
        self, rules: BucketRules, with_acls: Iterable[ObjectRecord] = ()
    ) -> Iterator[None]:
        """Find the rights in one bucket, which has the objects ``with_acls``, for ``words_in``."""
        abilities = yield from self._all_abilities(rules.name, rules)
        if abilities.get("read") != _WHOLE_BUCKET:
            for record in with_acls:
                yield
                if self._acl_allows_reading(rules, record):
                    abilities = {name: abilities[name] for name in abilities if name not in _OTHERS}
                    abilities["read"] = None
                    break
        self._found[rules.name] = abilities

    def _acl_allows_reading(self, rules: BucketRules, record: ObjectRecord) -> bool:
        """Whether the ACL or the owner of ``record`` lets the principal read it under some key."""
        declaration = OPERATIONS["GetObject"].declaration
        if exceeded_limit(self._key, declaration, Target(rules.name)):
            return False
        principal = self._principal
        context = self._context
        # Also try a key outside all named folders. For the whole bucket, a policy that grants one
        # folder would take precedence and hide the ACL's grant.
        targets = (Target(rules.name), Target(rules.name, prefix=_OTHER_FOLDER))
        return any(
            predict(principal, rules, action, KeyScope.OBJECT, target, context, record=record).grant
            is Grant.ACL
            for action in (GET, "s3:getobjectversion")
            for target in targets
        )

    def has_any_right(self, rules: BucketRules) -> bool:
        """Whether some request on the bucket is allowed, apart from the ACLs of objects."""
        target = Target(rules.name)
        operations = (*_ABILITIES["read"], *_ABILITIES["list"], *OPERATIONS)  # The likely first.
        return any(self.allows(name, target, rules, always=False) for name in operations)

    def words_in(self, bucket: str, *, is_open_to_account: bool = True) -> str:
        """Return a text such as "list, read; write in uploads/*", or "" without any right.

        The right to manage an account's identities counts if the bucket ``is_open_to_account``.
        """
        abilities = self._found[bucket]
        parts = []
        if abilities:
            for prefix, words in sorted(_words_by_prefix(abilities).items()):
                parts.append(", ".join(words) + (f" in {prefix}*" if prefix else ""))
            parts += kms_limits(self._principal)
        policies = self._principal.policies or ()
        is_administrator = any(policy.administers for policy in policies)
        can_gain = is_administrator or (is_open_to_account and any(map(can_grant_rights, policies)))
        if (can_gain or self._key.root) and (areas := self._administered):
            parts.append(f"administer {', '.join(areas)}")
        return "; ".join(parts)

    def _all_abilities(
        self, bucket: str, rules: BucketRules | None
    ) -> Generator[None, None, dict[str, _Extent]]:
        abilities = yield from self._abilities(_ABILITIES, bucket, rules)
        if not abilities and (yield from self._abilities(_OTHERS, bucket, rules)):
            return dict.fromkeys(_OTHERS, _WHOLE_BUCKET)
        return abilities

    def _class_of(self, entry: IndexEntry) -> Hashable:
        """Return a value that two buckets share only if the principal has equal rights in them."""
        name = entry.rules.name
        paths = tuple(
            (start, rest) for start, rest in self._wildcard_paths if name.startswith(start)
        )
        if name in self._exact_names or any(rest not in ("*", "*/*") for _, rest in paths):
            return name
        return entry.fingerprint, paths

    def _voids(self, rules: BucketRules) -> bool:
        """Whether the bucket cannot hold one of the key's prefixes."""
        return not all(map(rules.can_hold, self._key.prefixes))

    def _may_differ(self, rules: BucketRules) -> bool:
        """Whether a bucket may have other rights than ``*``, which is already evaluated."""
        if rules.name in self.named or any(
            pattern.matches(rules.name) for pattern in self._patterns
        ):
            return True
        if self._key.buckets:
            return False
        if self._voids(rules):
            return True
        names = self._principal.names | {self._principal.identity_id}
        statements = rules.policy.statements if rules.policy else ()
        effects = {
            statement.effect
            for statement in statements
            if statement.principals is None
            or statement.is_not_principals
            or statement.principals & names
        }
        can_lose = Effect.DENY in effects and "*" in self._found
        return can_lose or Effect.ALLOW in effects or rules.acl != ""

    def _abilities(
        self, wanted: Mapping[str, Iterable[str]], bucket: str, rules: BucketRules | None
    ) -> Generator[None, None, dict[str, _Extent]]:
        abilities = {}
        for ability, operations in wanted.items():
            extents = set()
            for operation in operations:
                extents.add(self.extent(operation, bucket, rules))
                yield
            if extents != {()}:
                abilities[ability] = extents.pop() if len(extents) == 1 else None
        if abilities.get("read snapshots", ()) is None:
            abilities["read snapshots"] = self._snapshot_folders(bucket, rules)
            if abilities["read snapshots"] == ():
                del abilities["read snapshots"]
        if abilities.get("configure") == _WHOLE_BUCKET:  # It includes the website.
            abilities.pop("deploy", None)
        if "deploy" in abilities and (
            "read snapshots" in abilities or self.extent("GetObjectVersion", bucket, rules) != ()
        ):  # The principal can copy a deleted file into the next release.
            abilities["deploy (also deleted files)"] = abilities.pop("deploy")
        return abilities

    def _add(self, bucket: str, rules: BucketRules | None, abilities: dict[str, _Extent]) -> None:
        """Keep the result for ``bucket``, unless the result for a pattern implies it."""
        covering = [pattern.text for pattern in self._patterns if pattern.matches(bucket)]
        implied = [self._found[name] for name in covering if name in self._found]
        if rules is not None and rules.owner != self._principal.account:
            implied = [{}]  # A pattern stands for the account's own buckets.
        if any(abilities != expected for expected in implied or [self._found.get("*", {})]):
            self._found[bucket] = abilities

    @property
    def can_destroy_history(self) -> bool:
        if not self._is_evaluated:
            return True
        in_buckets = any(_DESTRUCTIVE.intersection(abilities) for abilities in self._found.values())
        return in_buckets or any(area != "cluster" for area in self._administered)

    def lines(self, hides_buckets: bool, account_name: str = "") -> tuple[str, ...]:
        """Return lines such as "list, read in photos, logs/2026/*"."""
        if not self._is_evaluated:
            return ("unknown: too many buckets and resources; use `sos policy explain`",)
        places_by_words = defaultdict(list)
        rest = "all buckets" if len(self._found) == 1 else "other buckets"
        if account_name:
            rest += f" of account {account_name}"
        for bucket in sorted(self._found, key=lambda name: name == "*"):
            for prefix, words in _words_by_prefix(self._found[bucket]).items():
                place = f"{bucket}/{prefix}*" if prefix else bucket
                if hides_buckets and bucket not in (*self.named, "*"):
                    place = "a certain bucket"
                places_by_words[", ".join(words)].append(rest if place == "*" else place)
        lines = [f"{words} in {', '.join(places)}" for words, places in places_by_words.items()]
        if any(self._found.values()):
            lines += kms_limits(self._principal)
        if areas := self._administered:
            lines.insert(0, f"administer {', '.join(areas)}")
        return tuple(lines or ["nothing"])

    @property
    def is_first_line_denial(self) -> bool:
        """Whether the first of ``lines`` grants nothing, anywhere or in some buckets."""
        if not self._is_evaluated:
            return False
        first_bucket = min(self._found, key=lambda name: name == "*", default="*")
        return not self._found.get(first_bucket) and not self._administered

    @cached_property
    def _administered(self) -> list[str]:
        principal = self._principal
        key = self._key
        if key.root:
            return [action.name.lower() for action in Admin]
        if is_limited(key):
            return []
        if principal.policies is None:  # Only a service account can use `mc admin`.
            return ["identities (partly)"] if key.incarnation and not key.policy else []
        anywhere = (KeyScope.BUCKET, Target("*"))
        areas = [
            action.name.lower()
            for action in Admin
            if self._predict(None, action.lower(), *anywhere, always=False).is_allowed
        ]
        if (
            "identities" not in areas
            and not key.policy
            and any(map(self._may_grant, filter(self._is_covered, GRANTING_ACTIONS)))
        ):
            areas.append("identities (partly)")
        return areas

    def _may_grant(self, action: str) -> bool:
        """Whether one of ``GRANTING_ACTIONS`` is allowed on an identity that a policy names."""
        principal = self._principal
        scope = f"arn:aws:iam::{principal.number}"
        statements = (
            statement
            for policy in principal.policies or ()
            for statement in policy.covering(action)
        )
        resources = (resource for statement in statements for resource in statement.resources)
        paths = {
            self._text(resource.path) for resource in resources if resource.scope.matches(scope)
        }
        if action == CREATE_KEY:
            paths -= own_paths(principal)
        arns = {f"{scope}:{path}" for path in (*paths, "*")}
        best_case = resolved_principal(principal, action, {**self._context, **principal.context})
        return any(decide(best_case, action, arn, self._context).is_allowed for arn in arns)

    def extent(self, operation: str, bucket: str, rules: BucketRules | None) -> _Extent:
        """Return where in ``bucket`` one of ``OPERATIONS`` is allowed."""

        def allows(prefix: str, *, always: bool) -> bool:
            return self.allows(operation, Target(bucket, prefix=prefix), rules, always=always)

        if not allows("", always=False):
            return ()
        if allows("", always=True):
            return _WHOLE_BUCKET
        folders = self._folders(bucket, rules)
        if len(folders) > _FOLDERS_MAX or allows(_OTHER_FOLDER, always=False):
            return None
        possible = [folder for folder in folders if allows(folder, always=False)]
        is_exact = possible and all(allows(folder, always=True) for folder in possible)
        is_listing = OPERATIONS[operation].declaration.key_scope is KeyScope.LISTING
        if is_exact and not is_listing:
            return tuple(possible)
        samples = self._samples(bucket, rules, folders, is_listing=is_listing)
        if samples is None:
            return None
        reached = [row for row in samples if self.allows(operation, row, rules, always=False)]
        if not reached:  # Grants and limits have no key in common.
            return ()
        # A listing is decided by its own prefix, which says nothing about longer prefixes.
        covered = [row for row in samples if row.prefix.startswith(tuple(possible))]
        if is_exact and reached == covered:
            is_certain = all(self.allows(operation, row, rules, always=True) for row in covered)
            return tuple(possible) if is_certain else None
        return None

    def _samples(
        self, bucket: str, rules: BucketRules | None, folders: list[str], *, is_listing: bool
    ) -> list[Target] | None:
        """Return targets that stand for all keys or listings in ``folders``, or None if none do.

        Each folder yields two targets: the key that equals its name, and the keys in it that are in
        no deeper folder.
        """
        if not is_listing:
            names = [Target(bucket, key=folder) for folder in folders]
            return names + [Target(bucket, prefix=folder + _OTHER_FOLDER) for folder in folders]
        listed = self._listed_prefixes(LIST, bucket, rules)
        if listed is None:
            return None
        prefixes = sorted(listed.union(folders))
        ends = ("", _OTHER_FOLDER)
        return [Target(bucket, prefix=prefix + end) for prefix in prefixes for end in ends]

    def _listed_prefixes(
        self, action: str, bucket: str, rules: BucketRules | None
    ) -> set[str] | None:
        """Return the prefixes that conditions on ``action`` name. None means too complex."""
        principal = self._principal
        of_bucket = [rules.policy] if rules and rules.policy else []
        policies = (*(principal.policies or ()), *principal.narrowing, *of_bucket)
        listed = listed_prefixes(policies, bucket, principal.context, action)
        return None if listed is None or len(listed) > _FOLDERS_MAX else listed

    def _snapshot_folders(self, bucket: str, rules: BucketRules | None) -> _Extent:
        """Return the folders to which conditions on ``s3:prefix`` limit ``sos:ReadSnapshot``."""
        folders = self._listed_prefixes(READ_SNAPSHOT, bucket, rules)
        if not folders:
            return None

        def decision(prefix: str, *, is_best_case: bool) -> Decision:
            question = (READ_SNAPSHOT, KeyScope.LISTING, Target(bucket, prefix=prefix))
            return predict(
                self._principal, rules, *question, self._context, is_best_case=is_best_case
            )

        # A Deny that applies without a prefix also prevents reading an object of a snapshot.
        if decision("", is_best_case=False).is_explicit_deny:
            return None
        if decision(_OTHER_FOLDER, is_best_case=True).is_allowed:
            return None
        if rules is not None:
            folders = set(filter(rules.can_hold, folders))
        samples = (folder + end for folder in folders for end in ("", _OTHER_FOLDER))
        if not all(decision(sample, is_best_case=False).is_allowed for sample in samples):
            return None
        outermost = (name for name in folders if not name.startswith(tuple(folders - {name})))
        return tuple(sorted(outermost))

    def allows(
        self, operation: str, target: Target, rules: BucketRules | None, *, always: bool
    ) -> bool:
        """Whether some request on ``target`` is allowed, or with ``always`` every request."""
        declaration, actions = OPERATIONS[operation]
        scope = declaration.key_scope
        if rules and scope in _KEY_SCOPES and self._is_void(operation, target, rules):
            return False
        if scope is KeyScope.LISTING:
            declaration = OPERATIONS["GetObject"].declaration  # The key's prefixes apply alike.
            if not target.prefix:
                scope = KeyScope.BUCKET  # This leaves s3:prefix unknown.
        if exceeded_limit(self._key, declaration, target):
            return False
        if always and not allows_key(self._key, target.prefix):
            return False
        principal = self._principal
        decisions = (self._predict(rules, action, scope, target, always) for action in actions)
        # A bucket's ACL lets another account replace and delete only that account's objects.
        is_foreign = rules is not None and rules.owner != principal.account
        needs_policy = always and is_foreign and not OWN_OBJECT_ACTIONS.isdisjoint(actions)
        return all(
            decision.is_allowed and not (needs_policy and decision.grant is Grant.ACL)
            for decision in decisions
        )

    def _predict(
        self, rules: BucketRules | None, action: str, scope: KeyScope, target: Target, always: bool
    ) -> Decision:
        """Like ``predict``. All actions that no statement covers share one decision."""
        is_shared = rules is None and not self._is_covered(action)
        if is_shared and self._without_statements is not None:
            return self._without_statements
        question = (action, scope, target, self._context)
        decision = predict(self._principal, rules, *question, is_best_case=not always)
        if is_shared:
            self._without_statements = decision
        return decision

    def _is_covered(self, action: str) -> bool:
        policies = (*(self._principal.policies or ()), *self._principal.narrowing)
        return any(policy.covering(action) for policy in policies)

    def _is_void(self, operation: str, target: Target, rules: BucketRules) -> bool:
        """Whether the grant on ``target`` covers only keys that the bucket cannot hold."""
        if start := target.key or target.prefix:
            return not rules.can_hold(start)
        folders = self._folders(rules.name, rules) if rules.drops_leading_slash else []
        if all(map(rules.can_hold, folders)):
            return False
        if OPERATIONS[operation].declaration.key_scope is KeyScope.LISTING:
            samples = self._samples(rules.name, rules, folders, is_listing=True)
            if samples is None:
                return False
            folders = [sample.prefix for sample in samples]
        return not any(
            self.allows(operation, Target(rules.name, prefix=folder), rules, always=False)
            for folder in (_OTHER_FOLDER, *folders)
        )

    def _folders(self, bucket: str, rules: BucketRules | None) -> list[str]:
        """Return the key prefixes in ``bucket`` that a policy or the key's limits name."""
        folders = set(self._key.prefixes)
        of_bucket = [rules.policy] if rules and rules.policy else []
        for path in self._paths.union(self._paths_in(of_bucket)):
            name, _, key = path.partition("/")
            if Pattern(name).matches(bucket):
                folders.add(WILDCARD.split(key)[0])
        return sorted(folders - {""})

    def _paths_in(self, policies: Iterable[Policy]) -> Iterator[str]:
        statements = (statement for policy in policies for statement in policy.statements)
        for scope, path in (
            resource for statement in statements for resource in statement.resources
        ):
            if scope.matches(S3_SCOPE):
                yield self._text(path)

    def _text(self, path: Pattern | Template) -> str:
        filled = None if isinstance(path, Pattern) else path.pattern(self._principal.context)
        return (filled or path).text.encode(errors="replace").decode()


def can_grant_rights(policy: Policy) -> bool:
    """Whether a statement allows, under any condition, to administer or to obtain more rights."""
    return policy.administers or any(
        statement.effect is Effect.ALLOW
        for action in GRANTING_ACTIONS
        for statement in policy.covering(action)
    )


def _split_at_bucket_wildcard(path: str) -> tuple[str, str] | None:
    """Split a resource before its first wildcard, if that is in the bucket's name."""
    found = WILDCARD.search(path.partition("/")[0])
    return None if found is None else (path[: found.start()], path[found.start() :])


def _words_by_prefix(abilities: Mapping[str, _Extent]) -> dict[str, list[str]]:
    if abilities == dict.fromkeys(_ABILITIES.keys() - {"deploy"}, _WHOLE_BUCKET):
        return {"": ["everything"]}
    words = defaultdict(list)
    for ability, extent in abilities.items():
        for prefix in extent or _WHOLE_BUCKET:
            words[prefix].append(ability if extent else f"{ability} (partly)")
    return words or {"": ["nothing"]}

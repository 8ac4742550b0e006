"""Reports how the protection of a copied bucket differs from that of the original. Pure."""

import json
from collections.abc import Iterator
from typing import Final

from sos.base.text.durations import describe_duration
from sos.catalog.schema.buckets.bucket_aspects import ASPECTS, SETTINGS
from sos.catalog.schema.buckets.lifecycle import unpack_rules
from sos.catalog.schema.buckets.object_lock import unpack_retention
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.buckets.website import unpack_website
from sos.catalog.schema.model import CANONICAL_ID, BucketSetting, Versioning
from sos.catalog.schema.security.encryption_default import BucketEncryption
from sos.s3.access.buckets.acl import BUCKET_OWNER, grants_of
from sos.s3.access.buckets.bucket_settings import Ownership, block_of, ownership_of
from sos.s3.access.policy.ineffective import ineffective_denies
from sos.s3.access.policy.model import PolicyKind
from sos.s3.access.policy.references import Reference, Row, number_in, references, rewritten
from sos.s3.documents.cors import unpack_cors
from sos.s3.protection.guards import (
    ANY_IDENTITY,
    fallbacks_of,
    is_fallback,
    is_unguarded,
    with_guard,
    with_guards,
)
from sos.s3.protection.named_policy import ANY_NAME, NamedPolicy, renamed
from sos.shared.differences import (
    Consequence,
    ProtectionDifference,
    in_bucket,
)

_Finding = tuple[Consequence, str]
_OPEN: Final = Consequence.MORE_OPEN
_STRICTER: Final = Consequence.STRICTER
_OWNER: Final = "the owner's account"
_WHOLE_ACCOUNT: Final = ("", "root")  # The resources of references that stand for an account.
_VERSIONING_WORDS: Final = {
    Versioning.NEVER: "off",
    Versioning.ENABLED: "enabled",
    Versioning.SUSPENDED: "suspended",
}
_GUARD_NAMES: Final = {
    ANY_NAME: "users by ${aws:username}",
    ANY_IDENTITY: "users and roles by their tags or variables",
}


def compare(
    original: BucketProtection, copy: BucketProtection, *, is_mirror: bool = False
) -> list[ProtectionDifference]:
    """Return the differences, in the order of ``ASPECTS``. Unknown aspects are not compared."""
    old, new = _sides(original, copy)
    new.is_mirror = is_mirror
    found = [
        (name, *finding)
        for name in ASPECTS
        if name not in (*original.unknown, *copy.unknown)
        for finding in _findings(name, old, new)
    ]
    known = {setting.value for setting in SETTINGS}
    for number, _ in sorted(set(original.settings) - set(copy.settings)):
        if number not in known:
            message = "The original has a setting of a newer release. Upgrade this cluster."
            found.append((f"setting_{number}", _OPEN, message))
    return in_bucket(copy.bucket, found)


def has_same_statements(original: BucketProtection, copy: BucketProtection) -> bool:
    """Whether the policies have the same statements for the same names, confirmed or not."""
    old, new = _sides(original, copy)
    return old.statements.keys() == new.statements.keys()


def unconfirmed_names(protection: BucketProtection) -> list[str]:
    """Return the names in the policy's Allows and exemptions that match no caller."""
    side = _Side(protection, protection, protection.bucket)
    return [name for name, is_active in side.names(is_grant=True).items() if not is_active]


def lacks_a_deny(original: BucketProtection, copy: BucketProtection) -> bool:
    """Whether a restriction of the original's policy is missing in the copy, or matches nobody."""
    old, new = _sides(original, copy)
    is_missing = any(row["Effect"] == "Deny" for row in missing_statements(original, copy))
    return is_missing or bool(_deactivated_names(old, new, is_grant=False))


def lacking_restriction(original: BucketProtection, copy: BucketProtection) -> str:
    """Return why an ACL could grant more in ``copy`` than in ``original``, or "" if none can."""
    old, new = _sides(original, copy)
    if lacks_a_deny(original, copy):
        return f"{copy.bucket} lacks a Deny statement of the original's policy"
    if new.ownership is Ownership.ENFORCED:
        return ""
    if old.ownership is Ownership.ENFORCED:
        return f"the original had ACLs disabled, and {copy.bucket} has not"
    if old.block.ignore_acls and not new.block.ignore_acls:
        return f"the original ignored public ACLs, and {copy.bucket} does not"
    return ""


def missing_statements(original: BucketProtection, copy: BucketProtection) -> list[Row]:
    """Return the original's statements that have no equivalent in the copy.

    Statements are equivalent if they differ only in Sid, order, bucket name and cluster-specific
    ids.
    """
    old, new = _sides(original, copy)
    missing = [row for key, (_, row) in old.statements.items() if key not in new.statements]
    return missing + [other for row in missing for other in fallbacks_of(row, old.policy.rows)]


def _sides(original: BucketProtection, copy: BucketProtection) -> tuple[_Side, _Side]:
    return _Side(original, copy, copy.bucket), _Side(copy, original, copy.bucket)


class _Side:
    """One of the two compared buckets, described independently of its cluster and its name.

    Account numbers and unique ids are replaced by names, which either bucket's description may
    supply. Resources are renamed to ``bucket``.
    """

    def __init__(self, own: BucketProtection, other: BucketProtection, bucket: str) -> None:
        self.protection = own
        self.is_mirror = False  # Selects the advice in messages, and nothing else.
        self.documents = own.documents
        self.block = block_of(self.documents.get(BucketSetting.PUBLIC_ACCESS_BLOCK))
        self.ownership = ownership_of(self.documents.get(BucketSetting.OWNERSHIP))
        self.policy = NamedPolicy(own)
        others = NamedPolicy(other)
        self.policy.accounts |= others.accounts
        for unique_id, arn in others.identities.items():
            # An identity may have been renamed or deleted ("") on one side only. max() makes both
            # sides choose the same ARN.
            self.policy.identities[unique_id] = max(self.policy.identities.get(unique_id, ""), arn)
        self._owner_names = {
            protection.owner_name or number_in(protection.owner_id) for protection in (own, other)
        }
        first_owners = (policy.notes.first_owner or "" for policy in (self.policy, others))
        self._owner_names.update(
            self._account_name(number_in(owner_id)) for owner_id in first_owners
        )
        # Each statement's label and JSON, keyed by its normalized text.
        self.statements: dict[str, tuple[str, Row]] = {}
        for position, row in enumerate(self.policy.rows, 1):
            if is_fallback(row):
                continue
            moved = renamed(with_guard(row), own.bucket, bucket)
            named = rewritten(moved, lambda reference: [self._portable_name(reference)])
            label = f"statement {row.get('Sid') or position!r}"
            self.statements[json.dumps(_normalized(named | {"Sid": ""}))] = (label, row)

    def _account_name(self, number: str) -> str:
        return self.policy.accounts.get(number, ("", number))[1]

    def _is_owner(self, number: str) -> bool:
        return self._account_name(number) in self._owner_names

    def _account_label(self, number: str) -> str:
        return _OWNER if self._is_owner(number) else f"account {self._account_name(number)}"

    def _is_unnamed_account(self, reference: Reference) -> bool:
        """Whether ``reference`` is a whole account, not the owner's, with only a number."""
        number = self.policy.number(reference)
        if not number or self._is_owner(number) or self._account_name(number) != number:
            return False
        return _resource_in(self.policy.subject(reference), number) in _WHOLE_ACCOUNT

    def _portable_name(self, reference: Reference) -> str:
        """Return a readable name for ``reference`` that is the same in every cluster."""
        subject = self.policy.subject(reference)
        number = self.policy.number(reference)
        if not number:
            return _GUARD_NAMES.get(subject, subject)
        resource = _resource_in(subject, number)
        if resource in _WHOLE_ACCOUNT:
            return self._account_label(number)
        if reference.key and (unique_id := self.policy.unique_id(reference)):
            resource += reference.text.removeprefix(unique_id)  # The pattern for a role's sessions.
        is_owners = number not in self.policy.accounts or self._is_owner(number)
        return resource if is_owners else f"{resource} of {self._account_label(number)}"

    def names(self, *, is_grant: bool) -> dict[str, bool]:
        """Map each name in the grants, or in the restrictions, to whether it can match a caller."""
        found: dict[str, bool] = {}
        for row in with_guards(self.policy.rows):
            # A translation can put several values for one name into a list, such as the old and the
            # new id. The name is active if every list that has it has at least one active value.
            in_lists: dict[tuple[str, str], bool] = {}
            for reference in references([row]):
                if reference.is_grant is is_grant:
                    is_active = (reference.text, is_grant) not in self.protection.inactive
                    place = (self._portable_name(reference), reference.key)
                    in_lists[place] = in_lists.get(place) or is_active
            for (name, _), is_active in in_lists.items():
                found[name] = found.get(name, True) and is_active
        return found

    def unresolved_names(self, *, is_grant: bool) -> set[str]:
        """Return the active account numbers and unique ids for which neither side has a name."""
        policy = self.policy
        found = set()
        for reference in references(policy.rows):
            is_bare_id = policy.unique_id(reference) and not policy.number(reference)
            is_active = (reference.text, is_grant) not in self.protection.inactive
            is_bare_number = self._is_unnamed_account(reference)
            if reference.is_grant is is_grant and is_active and (is_bare_id or is_bare_number):
                found.add(self._portable_name(reference))
        return found

    def grants(self) -> Iterator[str]:
        """Describe the grants of the bucket's ACL to anyone but the owner."""
        own = self.protection
        for grantee, permission in grants_of(self.documents.get(BucketSetting.ACL, b"").decode()):
            if grantee in (own.owner_id, BUCKET_OWNER):
                continue
            if not CANONICAL_ID.fullmatch(grantee):
                yield f"{permission.value} to {grantee.rpartition('/')[2]}"
            elif grantee in dict(own.accounts) or "identities" in own.unknown:
                yield f"{permission.value} to {self._account_label(number_in(grantee))}"

    def value(self, name: str) -> object:
        """Return the value of an aspect that is compared as a whole, or None if it is absent."""
        own = self.protection
        aspect = ASPECTS[name]
        if aspect.setting is BucketSetting.ENCRYPTION and aspect.setting in self.documents:
            # Every key id stands for the store's own key.
            return BucketEncryption.unpack(self.documents[aspect.setting])._replace(kms_key_id="")
        if aspect.setting is not None:
            return self.documents.get(aspect.setting, aspect.default)
        values = {"quota": own.quota, "erasure": own.is_erasure_exempt}
        return values.get(name) or None


def _resource_in(subject: str, number: str) -> str:
    """Return what follows the account number in an ARN, such as "user/alice"."""
    return subject.partition(number)[2].removeprefix(":")


def _normalized(value: object) -> object:
    """Sort and deduplicate a JSON value, and treat a single value as a list of one."""
    if isinstance(value, dict):
        return {name: _normalized(value[name]) for name in sorted(value)}
    return sorted(set(map(str, value if isinstance(value, list) else [value])))


def _findings(name: str, old: _Side, new: _Side) -> Iterator[_Finding]:
    return (
        _COMPARISONS[name](old, new)
        if name in _COMPARISONS
        else _compare_whole_value(name, old, new)
    )


def _compare_whole_value(name: str, old: _Side, new: _Side) -> Iterator[_Finding]:
    """Compare an aspect that has no entry in ``_COMPARISONS``, by equality."""
    aspect = ASPECTS[name]
    before = old.value(name)
    after = new.value(name)
    if before == after:
        return
    if before is None:
        yield aspect.if_added, f"The original does not have this bucket's {aspect.title}."
    elif after is None:
        yield aspect.if_missing, f"The original's {aspect.title} is missing. {aspect.remedy}"
    else:
        worst = min(aspect.if_missing, aspect.if_added, key=list(Consequence).index)
        consequence = _STRICTER if _is_stricter(aspect.setting, old, new) else worst
        yield consequence, f"The {aspect.title} differs from the original's. {aspect.remedy}"


def _is_stricter(setting: BucketSetting | None, old: _Side, new: _Side) -> bool:
    """Whether a changed setting is certainly stricter, because the original restricted nothing."""
    if setting is BucketSetting.OBJECT_LOCK:
        return unpack_retention(old.documents[setting]) is None
    if setting is BucketSetting.ENCRYPTION:
        return not BucketEncryption.unpack(old.documents[setting]).blocks_customer_keys
    return False


def _policy(old: _Side, new: _Side) -> Iterator[_Finding]:
    bucket = new.protection.bucket
    remedy = ASPECTS["policy"].remedy
    if old.policy.error:
        yield _OPEN, f"SOS cannot evaluate the original's policy: {old.policy.error}. {remedy}"
    for key, (label, row) in old.statements.items():
        if key not in new.statements:
            message = f"The {row['Effect']} in {label} of the original's policy is missing."
            yield _OPEN if row["Effect"] == "Deny" else _STRICTER, f"{message} {remedy}"
    for key, (label, row) in new.statements.items():
        if key not in old.statements:
            message = f"The {row['Effect']} in {label} is not in the original's policy."
            yield _OPEN if row["Effect"] == "Allow" else _STRICTER, f"{message} {remedy}"
    yield from _unmapped_restrictions(old, new)
    yield from _unconfirmed_grants(old, new)
    yield from _caller_dependent_statements(old, new)
    if names := ", ".join(_deactivated_names(new, old, is_grant=True)):
        yield _OPEN, f"The policy's Allows and exemptions for {names} apply only here."
    if stored := new.documents.get(BucketSetting.POLICY):
        for sentence in ineffective_denies(stored, PolicyKind.BUCKET, bucket=bucket):
            yield Consequence.OTHER, sentence


def _mapping_advice(old: _Side, new: _Side) -> str:
    number = number_in(new.protection.owner_id)
    step = f"this cluster's ids in the policy with PutBucketPolicy. The owner here is {number}."
    if new.is_mirror and "identities" in old.protection.unknown:
        return f"Upgrade the source before the mirror ends, or afterwards put {step}"
    return f"Put {step}"


def _unmapped_restrictions(old: _Side, new: _Side) -> Iterator[_Finding]:
    advice = _mapping_advice(old, new)
    if names := ", ".join(_deactivated_names(old, new, is_grant=False)):
        yield _OPEN, f"The policy's restrictions of {names} match nobody here. {advice}"
    is_foreign = old.protection.root_id != new.protection.root_id
    is_unmapped = names or (is_foreign and old.unresolved_names(is_grant=False))
    before, after = (
        [row for row in side.policy.rows if row["Effect"] == "Allow"] for side in (old, new)
    )
    # Quote the Allows, because the original may no longer exist.
    if is_unmapped and before and not after:
        cause = "A restriction cannot be mapped, so these Allows are left out"
        yield _STRICTER, f"{cause}: {json.dumps(before)}. {advice}"


def _unconfirmed_grants(old: _Side, new: _Side) -> Iterator[_Finding]:
    bucket = new.protection.bucket
    sentence = "The policy's Allows and exemptions for {} do not apply. {}"
    disabled = _deactivated_names(old, new, is_grant=True)
    unresolved_names = old.unresolved_names(is_grant=True)
    if names := ", ".join(name for name in disabled if name not in unresolved_names):
        command = f"sos bucket allow-namesakes {bucket}"
        if new.is_mirror:
            promotion = f"sos mirror promote {bucket} --allow-namesakes"
            command = f"`{promotion}`, or once the mirror has ended, `{command}`"
        advice = f"If the same names here may have that access: {command}"
        yield _STRICTER, sentence.format(names, advice)
    if names := ", ".join(name for name in disabled if name in unresolved_names):
        advice = f"Their names are unknown. {_mapping_advice(old, new)}"
        if new.is_mirror:
            command = f"sos mirror set {bucket} --access own"
            advice += f" On a mirror, `{command}` lifts all of the source's Denies."
        yield _STRICTER, sentence.format(names, advice)


def _caller_dependent_statements(old: _Side, new: _Side) -> Iterator[_Finding]:
    """Report the statements that may select other callers in the copy's cluster.

    Releases before 0.10.0 have copied such statements without a guard.
    """
    if old.protection.root_id == new.protection.root_id:
        return
    for key, (label, row) in old.statements.items():
        if key in new.statements and all(
            is_unguarded(side.statements[key][1], side.policy.rows) for side in (old, new)
        ):
            cause = f"The {row['Effect']} in {label} depends on the caller's name, id or tags"
            yield _OPEN, f"{cause}, which are not translated. Check this cluster's users and roles."


def _deactivated_names(active_side: _Side, inactive_side: _Side, *, is_grant: bool) -> list[str]:
    """Return the names in both policies that can match a caller only on ``active_side``."""
    before = active_side.names(is_grant=is_grant)
    after = inactive_side.names(is_grant=is_grant)
    return [name for name, is_active in before.items() if is_active and after.get(name) is False]


def _acl(old: _Side, new: _Side) -> Iterator[_Finding]:
    before = set(old.grants())
    after = set(new.grants())
    remedy = ASPECTS["acl"].remedy
    if added := ", ".join(sorted(after - before)):
        yield _OPEN, f"Unlike the original's, the ACL grants {added}. {remedy}"
    if lost := ", ".join(sorted(before - after)):
        yield _STRICTER, f"Unlike the original's, the ACL does not grant {lost}. {remedy}"


def _public_access_block(old: _Side, new: _Side) -> Iterator[_Finding]:
    remedy = ASPECTS["public_access_block"].remedy
    if any(before and not after for before, after in zip(old.block, new.block, strict=True)):
        yield _OPEN, f"The original denies public access that this bucket permits. {remedy}"
    elif old.block != new.block:
        yield _STRICTER, f"This bucket blocks public access that the original permits. {remedy}"


def _ownership(old: _Side, new: _Side) -> Iterator[_Finding]:
    if old.ownership is not new.ownership:
        consequence = _STRICTER if new.ownership is Ownership.ENFORCED else _OPEN
        change = f"{new.ownership.value} instead of {old.ownership.value}"
        yield consequence, f"The object ownership is {change}. {ASPECTS['ownership'].remedy}"


def _versioning(old: _Side, new: _Side) -> Iterator[_Finding]:
    before = old.protection.versioning
    after = new.protection.versioning
    if before is not after:
        consequence = Consequence.MORE_DELETABLE if before is Versioning.ENABLED else _STRICTER
        change = f"{_VERSIONING_WORDS[after]} instead of {_VERSIONING_WORDS[before]}"
        yield consequence, f"Versioning is {change}. {ASPECTS['versioning'].remedy}"


def _lifecycle_pause(old: _Side, new: _Side) -> Iterator[_Finding]:
    bucket = new.protection.bucket
    is_paused = new.protection.is_lifecycle_paused
    has_rules = BucketSetting.LIFECYCLE in new.documents
    if not has_rules or is_paused == old.protection.is_lifecycle_paused:
        return
    if is_paused:
        yield _STRICTER, "The lifecycle rules are paused. See `sos lifecycle show`."
    else:
        advice = f"To do the same: sos lifecycle pause {bucket}"
        yield Consequence.MORE_DELETABLE, f"The original has paused its rules. {advice}"


def _lifecycle(old: _Side, new: _Side) -> Iterator[_Finding]:
    before, after = (side.documents.get(BucketSetting.LIFECYCLE) for side in (old, new))
    rules = unpack_rules(before) if before else ()
    expires_more = after and any(
        rule.is_enabled and rule not in rules for rule in unpack_rules(after)
    )
    for _, message in _compare_whole_value("lifecycle", old, new):
        yield Consequence.MORE_DELETABLE if expires_more or not before else _STRICTER, message


def _cors(old: _Side, new: _Side) -> Iterator[_Finding]:
    before, after = (side.documents.get(BucketSetting.CORS) for side in (old, new))
    rules = unpack_cors(before) if before else ()
    allows_more = after and any(rule not in rules for rule in unpack_cors(after))
    for consequence, message in _compare_whole_value("cors", old, new):
        yield _OPEN if allows_more else consequence, message


def _owner(old: _Side, new: _Side) -> Iterator[_Finding]:
    before = old.protection.owner_name
    after = new.protection.owner_name
    if before and after and before != after:
        yield _OPEN, f"The bucket belongs to the account {after}, and the original to {before}."
        yield _STRICTER, f"The keys of the account {before} have no owner's rights here."


def _history(old: _Side, new: _Side) -> Iterator[_Finding]:
    before = old.protection
    after = new.protection
    parts = {
        "snapshots": before.snapshots_of not in (0, after.snapshots_of),
        "snapshot schedule": before.schedule not in (None, after.schedule),
        f"history window of {describe_duration(before.window_s)}": after.window_s < before.window_s,
    }
    if lost := ", ".join(part for part, is_lost in parts.items() if is_lost):
        message = f"This bucket lacks the original's {lost}. {ASPECTS['history'].remedy}"
        yield Consequence.MORE_DELETABLE, message


def _identities(old: _Side, new: _Side) -> Iterator[_Finding]:
    """Compare what the policies of users, roles and keys say about the two buckets."""
    kept = {digest for _, digest in new.protection.identity_denies}
    if lost := {holder for holder, digest in old.protection.identity_denies if digest not in kept}:
        deny = f"A Deny on {old.protection.bucket} in the policies of {', '.join(sorted(lost))}"
        yield _OPEN, f"{deny} does not protect this bucket. {ASPECTS['identities'].remedy}"
    before = old.protection
    after = new.protection
    if before.bucket == after.bucket:
        return
    grants = "The Allows of some users, or the limits of some keys, name"
    if set(before.identity_grants) - set(after.identity_grants):
        yield _STRICTER, f"{grants} {before.bucket} and not this bucket."
    if set(after.identity_grants) - set(before.identity_grants):
        yield _OPEN, f"{grants} this bucket and not {before.bucket}."


def _website(old: _Side, new: _Side) -> Iterator[_Finding]:
    """Report a difference in the pinned snapshot, and then any other difference in the website."""
    stored = (side.documents.get(BucketSetting.WEBSITE) for side in (old, new))
    before, after = (unpack_website(document) if document else None for document in stored)
    remedy = f"Pin a snapshot with `sos bucket website {new.protection.bucket} --snapshot NAME`."
    if after and after.pin and not (after.pin.number and new.protection.snapshots_of):
        cause = f"its snapshot {after.pin.name} is not copied"
        yield _STRICTER, f"The website is off, because {cause}. {remedy}"
        if before and before._replace(pin=after.pin) == after:
            return
    elif before and before.pin and after and after.pin and after.pin != before.pin:
        own = f"its own snapshot {after.pin.name}"
        yield Consequence.OTHER, f"The website serves {own}, not the original's {before.pin.name}."
        if before._replace(pin=after.pin) == after:
            return
    elif before and before.pin and after and not after.pin:
        yield _OPEN, f"The website serves live objects, but the original's is pinned. {remedy}"
    yield from _compare_whole_value("website", old, new)


# Every other aspect, including any new setting, goes to ``_compare_whole_value``.
_COMPARISONS: Final = {
    "policy": _policy,
    "acl": _acl,
    "public_access_block": _public_access_block,
    "ownership": _ownership,
    "versioning": _versioning,
    "cors": _cors,
    "lifecycle": _lifecycle,
    "lifecycle_pause": _lifecycle_pause,
    "owner": _owner,
    "history": _history,
    "website": _website,
    "identities": _identities,
}

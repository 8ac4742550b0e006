"""The actions that set, add and remove the grants in the inline policy `bucket-access`. Pure.

Each reads and writes the policy in one change, so concurrent changes cannot undo each other.
"""

from sos.catalog.schema.security.identities import IdentityKind, IdentityRecord
from sos.iam.access_levels import Access, Names, requested_policy
from sos.iam.actions.attachments import delete_inline_policy, put_inline_policy
from sos.iam.bucket_grants import (
    POLICY_NAME,
    covers,
    grants_for,
    grants_without_history,
    highest_levels,
    stored_document,
    stored_grants,
    write_grants,
)
from sos.iam.declaration import GROUP, ROLE, USER, On, action
from sos.iam.errors import InvalidInput, LimitExceeded, NoSuchEntity
from sos.iam.scope import Scope, noun
from sos.shared.iam_results import ALL_BUCKETS, AccessChange, BucketGrant
from sos.shared.iam_shapes import Name


@action("Put{}Access", On.OPERATOR_ONLY, USER, GROUP, ROLE)
def put_access(
    scope: Scope,
    kind: IdentityKind,
    *,
    name: Name,
    access: Access,
    buckets: Names = (),
    prefixes: Names = (),
) -> AccessChange:
    """Give a {} one level of access to buckets, in place of its inline policy `bucket-access`."""
    document = requested_policy(access, buckets, prefixes)
    record = scope.identity(kind, name)
    put_inline_policy(scope, kind, name=name, policy_name=POLICY_NAME, policy_document=document)
    before = stored_grants(record)
    after = sorted(grants_for(access, buckets, prefixes))
    return AccessChange(
        grants=after,
        added=sorted(set(after).difference(before or ())),
        removed=[old for old in before or () if not any(covers(new, old) for new in after)],
        replaced_document=stored_document(record) if before is None else None,
    )


@action("Add{}Access", On.OPERATOR_ONLY, USER, GROUP, ROLE)
def add_access(
    scope: Scope,
    kind: IdentityKind,
    *,
    name: Name,
    access: Access,
    buckets: Names,
    prefixes: Names = (),
) -> AccessChange:
    """Add grants to the inline policy `bucket-access` of a {}. This never lowers a level."""
    _require_buckets(buckets)
    scope.checked_policy(requested_policy(access, buckets, prefixes))
    record = scope.identity(kind, name)
    before = _editable_grants(record)
    given = grants_for(access, buckets, prefixes)
    after = highest_levels(before | given)
    without_history = grants_without_history(record)
    added = (after - before) | (given & without_history)
    if added or after != before:
        _store(scope, record, after, without_history - given)
    return AccessChange(grants=sorted(after), added=sorted(added), removed=[])


@action("Remove{}Access", On.OPERATOR_ONLY, USER, GROUP, ROLE)
def remove_access(
    scope: Scope, kind: IdentityKind, *, name: Name, buckets: Names, prefixes: Names = ()
) -> AccessChange:
    """Remove a {}'s grants on buckets, or on prefixes in them. `*` is the grant on all buckets."""
    _require_buckets(buckets)
    record = scope.identity(kind, name)
    before = _editable_grants(record)
    granted = {grant.bucket for grant in before}
    for bucket in buckets:
        if bucket not in granted:
            message = f"The {noun(kind)} {record.name} has no grant that names {bucket!r}."
            if ALL_BUCKETS in granted:
                message += " To remove its grant on all buckets, give the bucket '*'."
            raise NoSuchEntity(message=f"{message} Nothing was changed.")
        _require_prefixes(record, before, bucket, prefixes)
    after = {
        grant
        for grant in before
        if grant.bucket not in buckets or (prefixes and grant.prefix not in prefixes)
    }
    _store(scope, record, after, grants_without_history(record))
    return AccessChange(grants=sorted(after), added=[], removed=sorted(before - after))


def _require_prefixes(
    record: IdentityRecord, grants: set[BucketGrant], bucket: str, prefixes: Names
) -> None:
    """Raise NoSuchEntity unless each prefix has a grant of its own.

    A prefix cannot be cut out of a wider grant, so a grant must be removed as it was added.
    """
    granted = sorted({grant.prefix for grant in grants if grant.bucket == bucket})
    for prefix in prefixes:
        if prefix not in granted:
            places = ", ".join(repr(other) if other else "the whole bucket" for other in granted)
            raise NoSuchEntity(
                message=f"The {noun(record.kind)} {record.name} has no grant on the prefix "
                f"{prefix!r} of {bucket}, only on {places}. Nothing was changed."
            )


def _require_buckets(buckets: Names) -> None:
    if not buckets:
        raise InvalidInput(message="Name at least one bucket.")


def _editable_grants(record: IdentityRecord) -> set[BucketGrant]:
    grants = stored_grants(record)
    if grants is None:
        kind = noun(record.kind)
        raise InvalidInput(
            message=f"The inline policy {POLICY_NAME} of the {kind} {record.name} was edited by "
            f"hand, so nothing was changed. Edit it with `sos {kind} set-policy`, or store it "
            f"under another name and delete {POLICY_NAME}."
        )
    return set(grants)


def _store(
    scope: Scope,
    record: IdentityRecord,
    grants: set[BucketGrant],
    without_history: set[BucketGrant],
) -> None:
    if not grants:
        delete_inline_policy(scope, record.kind, name=record.name, policy_name=POLICY_NAME)
        return
    document = write_grants(grants, without_history)
    try:
        put_inline_policy(
            scope, record.kind, name=record.name, policy_name=POLICY_NAME, policy_document=document
        )
    except LimitExceeded as error:
        raise LimitExceeded(
            message=f"The inline policies of the {noun(record.kind)} {record.name} have no room "
            "for these grants. Use a further group, or a managed policy."
        ) from error

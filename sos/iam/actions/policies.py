"""The actions for managed policies and their versions. Pure."""

from copy import replace
from typing import Final, Literal

from sos.catalog.schema.security.identities import (
    NAME_BYTES_MAX,
    IdentityKind,
    PolicyRecord,
    PolicyVersion,
)
from sos.catalog.schema.security.identity_tables import folded
from sos.iam.declaration import GROUP, ROLE, USER, On, action
from sos.iam.errors import DeleteConflict, EntityAlreadyExists, LimitExceeded, NoSuchEntity
from sos.iam.scope import BUILTIN_RECORDS, Scope, noun
from sos.iam.tags import shown_tags, with_tags, without_tags
from sos.s3.access.reports.sign_on_groups import people_with_policy
from sos.shared.iam_results import Holder, Policy, Version
from sos.shared.iam_shapes import (
    Arn,
    NewPolicyName,
    Page,
    Paging,
    Path,
    PolicyName,
    Shape,
    Single,
    Tag,
    TagKeys,
    Tags,
    Text,
    Word,
    date_of,
    named,
    page_of,
    single,
)

VERSIONS_MAX: Final = 5
_Usage = Literal["PermissionsPolicy", "PermissionsBoundary"]


def _shown(scope: Scope, record: PolicyRecord) -> Policy:
    attachments = None
    if record.unique_id not in BUILTIN_RECORDS:
        attachments = scope.draft.referrer_count(scope.account, record.unique_id)
    return Policy(
        policy_name=record.name,
        policy_id=record.unique_id,
        arn=scope.arn_of(record),
        path=record.path,
        default_version_id=f"v{record.default_version}",
        is_attachable=True,
        create_date=date_of(record.created_ms),
        update_date=date_of(record.versions[-1].created_ms),
        attachment_count=attachments,
        description=record.description or None,
        tags=shown_tags(record.tags) or None,
    )


@action("CreatePolicy", On.POLICY)
def create_policy(
    scope: Scope,
    *,
    policy_name: NewPolicyName,
    policy_document: str,
    path: Path = "/",
    description: Text = "",
    tags: Tags = (),
) -> Single[Policy]:
    """Create a managed policy. The names of the built-in policies are taken."""
    if len(policy_name.encode()) > NAME_BYTES_MAX:
        raise LimitExceeded(message=f"A policy's name has at most {NAME_BYTES_MAX} bytes.")
    if (other := scope.find_policy_named(policy_name)) is not None:
        what = "built-in policy" if other.unique_id in BUILTIN_RECORDS else "policy"
        raise EntityAlreadyExists(message=f"The {what} {other.name} already exists.")
    record = PolicyRecord(
        unique_id=scope.new_id("ANPA"),
        account=scope.account,
        name=policy_name,
        created_ms=scope.now_ms,
        versions=(_new_version(scope, 1, policy_document),),
        path=path,
        description=description,
        tags=with_tags((), tags),
    )
    scope.draft.put(record)
    return single("Policy", _shown(scope, record))


@action("GetPolicy", On.POLICY)
def get_policy(scope: Scope, *, policy_arn: Arn) -> Single[Policy]:
    """Return a managed policy without its documents."""
    return single("Policy", _shown(scope, scope.policy(policy_arn)))


@action("ListPolicies", On.COLLECTION)
def list_policies(
    scope: Scope,
    paging: Paging,
    *,
    scope_: Literal["All", "AWS", "Local"] = "All",
    only_attached: bool = False,
    path_prefix: Text = "/",
    name_prefix: Text = "",
    policy_usage_filter: _Usage | None = None,
) -> Page[Policy]:
    """List managed policies by name. The scope `AWS` selects the built-in ones."""
    if policy_usage_filter == "PermissionsBoundary":
        return page_of("Policies", [], None)
    records: list[PolicyRecord] = []
    if scope_ != "Local":
        prefix = name_prefix.lower()
        records += [row for row in BUILTIN_RECORDS.values() if row.name.lower().startswith(prefix)]
    if scope_ != "AWS":
        records += scope.draft.policies(
            scope.account, prefix=name_prefix, after=paging.marker, limit=paging.limit
        )
    records, marker = paging.cut(records, lambda record: folded(record.name).decode())
    if only_attached or policy_usage_filter:
        records = [record for record in records if _is_attached(scope, record)]
    shown = [_shown(scope, record) for record in records if record.path.startswith(path_prefix)]
    return page_of("Policies", shown, marker)


def _is_attached(scope: Scope, policy: PolicyRecord) -> bool:
    return bool(scope.draft.referrers(scope.account, policy.unique_id, limit=1))


@action("DeletePolicy", On.POLICY)
def delete_policy(scope: Scope, *, policy_arn: Arn) -> None:
    """Delete a managed policy that is not attached and has one version."""
    record = scope.own_policy(policy_arn)
    if holders := scope.draft.referrers(scope.account, record.unique_id, limit=1):
        raise DeleteConflict(
            message=f"The policy {record.name} is attached to the {noun(holders[0].kind)} "
            f"{holders[0].name}. Detach it first."
        )
    for provider in scope.draft.providers():
        if record.unique_id in provider.mapped_policy_ids:
            raise DeleteConflict(
                message=f"The policy {record.name} is mapped to people of the issuer "
                f"{provider.url}. Unmap it first."
            )
    # The operator's commands have no notion of versions.
    if len(record.versions) > 1 and not scope.is_operator:
        raise DeleteConflict(message=f"Delete the other versions of {record.name} first.")
    scope.draft.delete(record)


class Holders(Shape, frozen=True):
    policy_users: list[Holder]
    policy_groups: list[Holder]
    policy_roles: list[Holder]
    is_truncated: bool
    marker: str | None = None
    sign_ins: list[str] | None = None  # only for the operator


@action("ListEntitiesForPolicy", On.POLICY)
def list_holders(
    scope: Scope,
    paging: Paging,
    *,
    policy_arn: Arn,
    entity_filter: Literal["User", "Group", "Role"] | None = None,
    path_prefix: Text = "/",
    policy_usage_filter: _Usage | None = None,
) -> Holders:
    """List the users, groups and roles that a policy is attached to."""
    policy = scope.policy(policy_arn)
    if policy_usage_filter == "PermissionsBoundary":
        return Holders([], [], [], is_truncated=False)
    records = scope.draft.referrers(
        scope.account, policy.unique_id, after=paging.marker, limit=paging.limit
    )
    records, marker = paging.cut(records, lambda record: record.unique_id)
    found: dict[IdentityKind, list[Holder]] = {USER: [], GROUP: [], ROLE: []}
    for record in records:
        word = record.kind.name.title()
        if entity_filter in (None, word) and record.path.startswith(path_prefix):
            found[record.kind].append(named(Holder, word)(record.name, record.unique_id))
    shows_people = scope.is_operator and not scope.account
    people = people_with_policy(scope.draft, policy) if shows_people else None
    return Holders(found[USER], found[GROUP], found[ROLE], marker is not None, marker, people)


@action("TagPolicy", On.POLICY)
def tag_policy(scope: Scope, *, policy_arn: Arn, tags: Tags) -> None:
    """Add or replace tags of a policy."""
    record = scope.own_policy(policy_arn)
    scope.draft.put(replace(record, tags=with_tags(record.tags, tags)))


@action("UntagPolicy", On.POLICY)
def untag_policy(scope: Scope, *, policy_arn: Arn, tag_keys: TagKeys) -> None:
    """Remove tags from a policy."""
    record = scope.own_policy(policy_arn)
    scope.draft.put(replace(record, tags=without_tags(record.tags, tag_keys)))


@action("ListPolicyTags", On.POLICY)
def list_policy_tags(scope: Scope, paging: Paging, *, policy_arn: Arn) -> Page[Tag]:
    """List a policy's tags."""
    return paging.page("Tags", shown_tags(scope.policy(policy_arn).tags), lambda tag: tag.key)


# --- versions -------------------------------------------------------------------------------------
def _shown_version(
    record: PolicyRecord, version: PolicyVersion, document: str | None = None
) -> Version:
    is_default = version.number == record.default_version
    return Version(f"v{version.number}", is_default, date_of(version.created_ms), document)


def _new_version(scope: Scope, number: int, document: str, previous: str = "") -> PolicyVersion:
    scope.checked_policy(document, previous)
    return PolicyVersion(number=number, document=document, created_ms=scope.now_ms)


def _version(record: PolicyRecord, version_id: str) -> PolicyVersion:
    for version in record.versions:
        if version_id == f"v{version.number}":
            return version
    raise NoSuchEntity(message=f"The policy {record.name} has no version {version_id}.")


@action("CreatePolicyVersion", On.POLICY)
def create_version(
    scope: Scope, *, policy_arn: Arn, policy_document: str, set_as_default: bool = False
) -> Single[Version]:
    """Add a version to a policy."""
    record = scope.own_policy(policy_arn)
    if len(record.versions) >= VERSIONS_MAX:
        raise LimitExceeded(
            message=f"A policy has at most {VERSIONS_MAX} versions. Delete one first."
        )
    version = _new_version(scope, record.last_version + 1, policy_document, record.document)
    record = replace(
        record,
        versions=(*record.versions, version),
        last_version=version.number,
        default_version=version.number if set_as_default else record.default_version,
    )
    scope.draft.put(record)
    return single("PolicyVersion", _shown_version(record, version))


@action("GetPolicyVersion", On.POLICY)
def get_version(scope: Scope, *, policy_arn: Arn, version_id: Word) -> Single[Version]:
    """Return a version with its document."""
    record = scope.policy(policy_arn)
    version = _version(record, version_id)
    return single("PolicyVersion", _shown_version(record, version, scope.shown(version.document)))


@action("ListPolicyVersions", On.POLICY)
def list_versions(scope: Scope, paging: Paging, *, policy_arn: Arn) -> Page[Version]:
    """List a policy's versions, newest first."""
    record = scope.policy(policy_arn)
    versions, marker = paging.cut(record.versions, lambda version: str(10**18 - version.number))
    return page_of("Versions", [_shown_version(record, version) for version in versions], marker)


@action("SetDefaultPolicyVersion", On.POLICY)
def set_default_version(scope: Scope, *, policy_arn: Arn, version_id: Word) -> None:
    """Put a version in force."""
    record = scope.own_policy(policy_arn)
    scope.draft.put(replace(record, default_version=_version(record, version_id).number))


@action("DeletePolicyVersion", On.POLICY)
def delete_version(scope: Scope, *, policy_arn: Arn, version_id: Word) -> None:
    """Delete a version that is not in force."""
    record = scope.own_policy(policy_arn)
    number = _version(record, version_id).number
    if number == record.default_version:
        raise DeleteConflict(message="The default version of a policy cannot be deleted.")
    versions = tuple(version for version in record.versions if version.number != number)
    scope.draft.put(replace(record, versions=versions))


# --- for the operator -----------------------------------------------------------------------------
@action("PutPolicy", On.OPERATOR_ONLY)
def put_policy(
    scope: Scope, *, policy_name: PolicyName, policy_document: str, description: Text | None = None
) -> Single[Policy]:
    """Create a policy, or put a new version in force. The oldest version makes room if needed."""
    if scope.find_policy_named(policy_name) is None:
        create_policy(scope, policy_name=policy_name, policy_document=policy_document)
    record = scope.own_policy(policy_name)
    if record.document != policy_document:
        version = _new_version(scope, record.last_version + 1, policy_document, record.document)
        record = replace(
            record,
            versions=(*record.versions, version)[-VERSIONS_MAX:],
            last_version=version.number,
            default_version=version.number,
        )
    if description is not None:
        record = replace(record, description=description)
    scope.draft.put(record)
    return single("Policy", _shown(scope, record))


@action("PurgePolicy", On.OPERATOR_ONLY)
def purge_policy(scope: Scope, *, policy_arn: Arn) -> None:
    """Delete a policy, even if it is attached."""
    scope.draft.delete(scope.own_policy(policy_arn))

"""The rules for access keys and accounts. Pure."""

from copy import replace

from sos.base.crypto.key_wrapping import WrappedKey
from sos.base.features import LEVEL_TEAMS
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.security.fencing import account_of
from sos.catalog.rules.view import (
    CatalogView,
    Decision,
    PutAccessKey,
    PutRow,
    SetRootKey,
)
from sos.catalog.schema.commands import (
    ConditionalWrite,
    CreateAccessKey,
    CreateAccount,
    Position,
    RevokeAccessKey,
    RotateRootKey,
    SetKeyLimits,
)
from sos.catalog.schema.model import (
    ROOT_ACCOUNT,
    AccessKeyId,
    AccessKeyRecord,
    AccountId,
    AccountRecord,
    BucketRecord,
    ObjectRecord,
    account_number,
)
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.tables import ACCOUNTS, MASTER_KEYS


def owner_of_object(
    view: CatalogView, bucket: BucketRecord, access_key: AccessKeyId, acl: str
) -> AccountId:
    """Return the owner of a new object: the writer if it has an ACL, else the bucket's owner."""
    return account_in(view, bucket, access_key) if acl else AccountId("")


def account_in(view: CatalogView, bucket: BucketRecord, access_key: AccessKeyId) -> AccountId:
    """Return a key's account as the bucket's rows store it, where "" means the bucket's owner."""
    account = account_of(view, access_key)
    if account is None or account == bucket.owner:
        return AccountId("")
    return account or ROOT_ACCOUNT


def ownership_refusal(
    view: CatalogView,
    bucket: BucketRecord,
    command: ConditionalWrite,
    current: ObjectRecord | None,
    *,
    own_objects_only: bool,
) -> Rejection | None:
    """With ``own_objects_only``, reject a write if another account owns the current version.

    See S3 User Guide, ACL overview, on the WRITE permission for a bucket.
    """
    if own_objects_only and is_of_others(current, bucket, account_of(view, command.access_key)):
        return Rejection.OBJECT_OF_OTHERS
    return None


def is_of_others(
    current: ObjectRecord | None, bucket: BucketRecord, account: AccountId | None
) -> bool:
    """Whether ``current`` is an object that belongs to another account than ``account``."""
    if current is None or current.is_marker:
        return False
    return (account or ROOT_ACCOUNT) != (current.owner or bucket.owner or ROOT_ACCOUNT)


def _is_key_retired(view: CatalogView, sealed: WrappedKey | None) -> bool:
    """Return whether a secret is wrapped by a master key that the nodes need not have."""
    if sealed is None:
        return False
    state = view.get(MASTER_KEYS, None)
    return state is None or sealed.key_id not in state.key_ids


def recorded_creator(view: CatalogView, creator: str) -> str:
    """Return the creator to store with a new key, if the current feature level allows that.

    Creating a key must not raise the level, which would rule out a downgrade.
    """
    return creator if view.level() >= LEVEL_TEAMS else ""


@rule_for(CreateAccessKey)
def decide_create_access_key(
    view: CatalogView, command: CreateAccessKey, position: Position
) -> Decision:
    """Create an access key. An id is used only once, so a revoked key cannot be revived."""
    if view.access_key(command.access_key) is not None:
        return Decision(Rejection.ACCESS_KEY_EXISTS)
    if command.account and view.get(ACCOUNTS, account_number(command.account)) is None:
        return Decision(Rejection.NO_SUCH_ACCOUNT)
    if _is_key_retired(view, command.sealed_secret):
        return Decision(Rejection.ACCESS_CHANGED)
    record = AccessKeyRecord(
        access_key=command.access_key,
        secret_key=command.secret_key,
        root=False,
        enabled=True,
        created_ms=command.created_ms,
        name=command.name,
        read_only=command.read_only,
        buckets=command.buckets,
        prefixes=command.prefixes,
        account=command.account,
        objects_only=command.objects_only,
        expires_ms=command.expires_ms,
        creator=command.creator,
        sealed_secret=command.sealed_secret,
    )
    return Decision(Done(existed=False), [PutAccessKey(record)])


@rule_for(SetKeyLimits)
def decide_set_key_limits(view: CatalogView, command: SetKeyLimits, position: Position) -> Decision:
    """Change the limits of a valid key. A root key cannot have limits."""
    record = view.access_key(command.access_key)
    if record is None or record.root or not record.enabled:
        return Decision(Rejection.INVALID_ACCESS_KEY)
    if record.revision != command.revision:
        return Decision(Rejection.ACCESS_CHANGED)
    changed = replace(
        record,
        revision=record.revision + 1,
        name=command.name,
        read_only=command.read_only,
        objects_only=command.objects_only,
        buckets=command.buckets,
        prefixes=command.prefixes,
    )
    return Decision(Done(), [PutAccessKey(changed)])


@rule_for(RotateRootKey)
def decide_rotate_root_key(
    view: CatalogView, command: RotateRootKey, position: Position
) -> Decision:
    """Replace the root key. Of two concurrent rotations only the first succeeds."""
    former = view.root_key()
    if former.access_key != command.replaces or _is_key_retired(view, command.sealed_secret):
        return Decision(Rejection.ACCESS_CHANGED)
    existing = view.access_key(command.access_key)
    if existing is not None and not (command.reuses_id and existing.root):
        return Decision(Rejection.ACCESS_KEY_EXISTS)
    record = AccessKeyRecord(
        access_key=command.access_key,
        secret_key=command.secret_key,
        root=True,
        enabled=True,
        created_ms=command.created_ms,
        sealed_secret=command.sealed_secret,
    )
    if former.access_key == record.access_key:
        return Decision(Done(), [PutAccessKey(record)])
    revoked = replace(former, enabled=False)
    return Decision(
        Done(), [PutAccessKey(revoked), PutAccessKey(record), SetRootKey(record.access_key)]
    )


@rule_for(RevokeAccessKey)
def decide_revoke_access_key(
    view: CatalogView, command: RevokeAccessKey, position: Position
) -> Decision:
    """Revoke an access key. Repeating that succeeds, but an unknown key is rejected."""
    record = view.access_key(command.access_key)
    if record is None:
        return Decision(Rejection.INVALID_ACCESS_KEY)
    if not record.enabled:
        return Decision(Done(existed=False))
    return Decision(Done(), [PutAccessKey(replace(record, enabled=False))])


@rule_for(CreateAccount)
def decide_create_account(
    view: CatalogView, command: CreateAccount, position: Position
) -> Decision:
    """Create an account. Ids are derived from names, so a name always means the same account."""
    if view.get(ACCOUNTS, account_number(command.account)) is not None:
        return Decision(Rejection.ACCOUNT_EXISTS)
    record = AccountRecord(
        account=command.account, name=command.name, created_ms=command.created_ms
    )
    return Decision(
        Done(existed=False), [PutRow(ACCOUNTS, account_number(record.account), record, is_new=True)]
    )

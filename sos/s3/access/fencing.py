"""Adds a fencing token to a command. Pure.

The token records the state in which the request was authorized. Apply rejects the command if that
state has changed.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from sos.catalog.schema.bucket_tasks import AdvanceTask, RunSchedule
from sos.catalog.schema.commands import (
    AdoptMasterKey,
    AdvanceKeyRotation,
    BeginHold,
    CompleteUpload,
    CopyObject,
    CreateAccessKey,
    CreateAccount,
    CreateBucket,
    CreateUpload,
    DeleteImported,
    DeleteObject,
    EndHold,
    Expire,
    Idempotent,
    ImportVersion,
    PauseLifecycle,
    PutObject,
    RaiseGcWatermark,
    RaiseLevel,
    RenewHold,
    ReportHolders,
    RequireTls,
    ResumeLifecycle,
    ReviseImported,
    RevokeAccessKey,
    RewrapKeys,
    RotateRootKey,
    SetBucketQuota,
    SetDefaultEncryption,
    SetKeyLimits,
)
from sos.catalog.schema.feed.changes import EndFeedLease, RenewFeedLease, SetFeed, TrimFeed
from sos.catalog.schema.feed.webhooks import PutWebhook, RecordDelivery, RemoveWebhook
from sos.catalog.schema.history import TrimHistory
from sos.catalog.schema.identities import ChangeIdentities
from sos.catalog.schema.mirror_leases import EndMirrorLeases
from sos.catalog.schema.mirrors import MirrorCommand
from sos.catalog.schema.replicas.drops import ClearDropped, DropReplicas
from sos.catalog.schema.replicas.erasure import ErasureCommand
from sos.catalog.schema.replicas.placement import (
    RecordCapacities,
    RecordRebalance,
    SetAwayTime,
    SetNodeOut,
    SetReplicas,
)

if TYPE_CHECKING:
    from sos.catalog.schema.commands import Command, SeenSource
    from sos.catalog.schema.model import AccessKeyId


class FencingToken(NamedTuple):
    """The command fields that authorization determines.

    ``acl`` is the ACL of a new object. ``seen_index`` is the commit index of a copy's source, or 0
    if the source is missing.
    """

    access_epoch: int
    source_access_epoch: int
    acl: str
    own_objects_only: bool
    seen_index: int | None
    seen_source: SeenSource | None


def with_signer(command: Command, signer: AccessKeyId) -> Command:
    """Return a client's ``command``, marked with the state of its caller that allowed it."""
    return cast("Command", replace(cast("Any", command), access_key=signer))


def with_token(command: Command, token: FencingToken) -> Command:
    """Return ``command`` with the fields of ``token`` that apply to it."""
    epoch, own_objects_only = token.access_epoch, token.own_objects_only
    if isinstance(command, ErasureCommand | MirrorCommand):
        return command
    match command:
        case CreateBucket() | CreateAccount() | CreateAccessKey() | RevokeAccessKey():
            return command
        case ReportHolders() | RaiseGcWatermark() | RaiseLevel() | Expire() | RotateRootKey():
            return command
        case SetBucketQuota() | SetDefaultEncryption() | DropReplicas() | ClearDropped():
            return command
        case SetKeyLimits() | AdoptMasterKey() | RewrapKeys() | ChangeIdentities():
            return command
        case SetReplicas() | SetAwayTime() | RecordCapacities() | SetNodeOut() | RecordRebalance():
            return command
        case RequireTls() | AdvanceKeyRotation() | PutWebhook() | RemoveWebhook():
            return command
        case BeginHold() | RenewHold() | EndHold() | PauseLifecycle() | ResumeLifecycle():
            return command
        case SetFeed() | RenewFeedLease() | EndFeedLease() | TrimFeed() | RecordDelivery():
            return command
        case TrimHistory() | AdvanceTask() | RunSchedule() | EndMirrorLeases():
            return command
        case ImportVersion() | ReviseImported() | DeleteImported():
            raise AssertionError("no S3 request changes an import")
        case Idempotent():
            raise AssertionError("a write is fenced before it is wrapped")
        case CreateUpload():
            return replace(command, access_epoch=epoch, acl=token.acl)
        case PutObject():
            return replace(
                command, access_epoch=epoch, acl=token.acl, own_objects_only=own_objects_only
            )
        case DeleteObject() | CompleteUpload():
            return replace(command, access_epoch=epoch, own_objects_only=own_objects_only)
        case CopyObject():
            seen = command.expect_commit_index
            return replace(
                command,
                access_epoch=epoch,
                acl=token.acl,
                source_access_epoch=token.source_access_epoch,
                expect_commit_index=token.seen_index if seen is None else seen,
                seen_source=token.seen_source,
                own_objects_only=own_objects_only,
            )
        case _:
            return replace(command, access_epoch=epoch)

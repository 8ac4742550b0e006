"""Adds a fencing token to a command. Pure.

The token records the state in which the request was authorized. Apply rejects the command if that
state has changed.
"""

from typing import Any, cast

from msgspec import Struct
from msgspec.structs import replace

from sos.catalog.schema.command_registry import COMMAND_REGISTRY
from sos.catalog.schema.commands import (
    Command,
    CompleteUpload,
    CopyObject,
    CreateUpload,
    DeleteObject,
    Idempotent,
    PutObject,
    SeenSource,
)
from sos.catalog.schema.model import AccessKeyId


class FencingToken(Struct, frozen=True):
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
    if type(command) not in COMMAND_REGISTRY.fenced:
        assert not isinstance(command, Idempotent), "a write is fenced before it is wrapped"
        return command
    epoch = token.access_epoch
    own_objects_only = token.own_objects_only
    match command:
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
            return cast("Command", replace(cast("Any", command), access_epoch=epoch))

"""Operations on the snapshots of a bucket. See docs/reference/admin-api.md. Pure."""

import re
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from sos.base.limits import KEY_BYTES_MAX, LIST_KEYS_MAX
from sos.base.names.admin_actions import DEPLOY_WEBSITE
from sos.base.names.bucket_names import is_bucket_name
from sos.base.names.snapshot_names import NAME_RULES, is_snapshot_name
from sos.catalog.schema.snapshots.bucket_tasks import EVERY_MAX_S, SCHEDULE_KEEP_MAX
from sos.s3.errors import InvalidArgument, InvalidBucketName, InvalidRequest
from sos.s3.protocol.body_plan import BodyPlan, has_body
from sos.s3.routing.declaration import Declaration, KeyLevel, KeyScope, Request, Resource, declare
from sos.s3.routing.operations.common import BucketOperation

READ_SNAPSHOT: Final = "sos:readsnapshot"
_CREATE: Final = "sos:createsnapshot"
_DELETE: Final = "sos:deletesnapshot"
SNAPSHOT_ACTIONS: Final = (READ_SNAPSHOT, _CREATE, _DELETE)
_NUMBER: Final = re.compile(r"\d{1,19}", re.ASCII)
_KEEP_S_MAX: Final = 100 * 366 * 86_400
_NUMBER_MAX: Final = 2**63 - 1


class SnapshotOperation(BucketOperation, frozen=True, kw_only=True):
    """An operation on snapshots.

    A request in Tigris's form has no ``selector``, and may have the body of a CreateBucket.
    """

    selector: str = ""
    body: BodyPlan | None = None

    @property
    def is_tigris(self) -> bool:
        return not self.selector


class ListSnapshots(SnapshotOperation, frozen=True, kw_only=True):
    holding: str = ""  # if set, only the snapshots that hold this key are listed
    after: str = ""
    limit: int = LIST_KEYS_MAX


class CreateSnapshot(SnapshotOperation, frozen=True, kw_only=True):
    name: str  # SOS chooses one if a request of Tigris's has none
    at_ms: int | None = None
    ago_s: int | None = None


class DeleteSnapshot(SnapshotOperation, frozen=True, kw_only=True):
    name: str


class DiffSnapshots(SnapshotOperation, frozen=True, kw_only=True):
    old: str
    new: str | None = None  # None for the current state
    prefix: str = ""
    after: str = ""
    limit: int = LIST_KEYS_MAX


class ListPastObjects(SnapshotOperation, frozen=True, kw_only=True):
    prefix: str = ""
    scope: str = "all"
    after: str = ""


class RollbackBucket(SnapshotOperation, frozen=True, kw_only=True):
    snapshot: str
    prefix: str = ""
    keeps_encryption: bool = False


class ForkBucket(SnapshotOperation, frozen=True, kw_only=True):
    target: str
    snapshot: str | None = None
    keeps_encryption: bool = False
    allows_denied_readers: bool = False


class DeployWebsite(SnapshotOperation, frozen=True, kw_only=True):
    snapshot: str


class GetBucketTask(SnapshotOperation, frozen=True, kw_only=True):
    task_id: int


class CancelBucketTask(SnapshotOperation, frozen=True, kw_only=True):
    task_id: int


class PutBucketHistory(SnapshotOperation, frozen=True, kw_only=True):
    keep_s: int


class PutSnapshotSchedule(SnapshotOperation, frozen=True, kw_only=True):
    every_s: int
    keep: int = 0


def parse_snapshot_name(argument: str, text: str) -> str:
    """Return ``text`` if a snapshot can have that name. Raises: InvalidArgument."""
    if not is_snapshot_name(text):
        raise InvalidArgument(argument, text, message=f"Invalid snapshot name: {NAME_RULES}.")
    return text


def parse_key_argument(argument: str, text: str) -> str:
    if len(text.encode()) > KEY_BYTES_MAX:
        raise InvalidArgument(argument, message=f"{argument} exceeds {KEY_BYTES_MAX} bytes.")
    return text


def _bucket(argument: str, text: str) -> str:
    if not is_bucket_name(text):
        raise InvalidBucketName(text)
    return text


def _flag(argument: str, text: str) -> bool:
    if text not in ("true", "false"):
        raise InvalidArgument(argument, text, message=f"{argument} must be true or false.")
    return text == "true"


def _scope(argument: str, text: str) -> str:
    if text not in ("all", "folder", "key"):
        raise InvalidArgument(argument, text, message=f"{argument} must be all, folder or key.")
    return text


def number_parser(least: int = 0, most: int = _NUMBER_MAX) -> Callable[[str, str], int]:
    def parse(argument: str, text: str) -> int:
        if not _NUMBER.fullmatch(text) or not least <= int(text) <= most:
            message = f"{argument} must be an integer between {least} and {most}."
            raise InvalidArgument(argument, text, message=message)
        return int(text)

    return parse


# For each query parameter: the field of the operation, and its parser.
Arguments = dict[str, tuple[str, Callable[[str, str], Any]]]
_ARGUMENTS: Final[Arguments] = {
    "after": ("after", lambda _, text: text),  # The handler parses its own kind of cursor.
    "ago-s": ("ago_s", number_parser()),
    "allow-denied-readers": ("allows_denied_readers", _flag),
    "at-ms": ("at_ms", number_parser()),
    "every-s": ("every_s", number_parser(most=EVERY_MAX_S)),
    "from": ("old", parse_snapshot_name),
    "id": ("task_id", number_parser()),
    "keep": ("keep", number_parser(most=SCHEDULE_KEEP_MAX)),
    "keep-encryption": ("keeps_encryption", _flag),
    "keep-s": ("keep_s", number_parser(most=_KEEP_S_MAX)),
    "key": ("holding", parse_key_argument),
    "limit": ("limit", number_parser(1, LIST_KEYS_MAX)),
    "name": ("name", parse_snapshot_name),
    "prefix": ("prefix", parse_key_argument),
    "scope": ("scope", _scope),
    "snapshot": ("snapshot", parse_snapshot_name),
    "target": ("target", _bucket),
    "to": ("new", parse_snapshot_name),
}


def declare_route(
    arguments: Arguments, operation: type[SnapshotOperation], route: str, *actions: str, task: str
) -> None:
    """Declare ``METHOD SELECTOR ARGUMENT...``, where the optional arguments are in brackets."""
    method, selector, *words = route.split()
    parameters = tuple(word.strip("[]") for word in words)

    def parse(request: Request) -> SnapshotOperation:
        if has_body(request.headers):
            raise InvalidRequest(
                message=f"{selector} takes its arguments in the query, and no body."
            )
        fields: dict[str, Any] = {"selector": selector}
        for name, text in request.query:
            if name in parameters:
                field, parser = arguments[name]
                if field in fields:
                    raise InvalidArgument(name, text, message=f"{name} is repeated.")
                fields[field] = parser(name, text)
            elif name != selector and not name.lower().startswith("x-"):
                # With a misspelt prefix, a rollback would change the whole bucket.
                raise InvalidArgument(name, text, message=f"{selector} has no such argument.")
        for name in parameters:
            if name in words and name not in request.params:
                raise InvalidArgument(name, message=f"{selector} needs the argument {name}.")
        return operation(bucket=request.bucket, expected_owner=request.expected_owner, **fields)

    declare(
        Declaration(
            operation=operation,
            method=method,
            resource=Resource.BUCKET,
            selector=selector,
            parameters=parameters,
            parse=parse,
            actions=actions,
            key_level=KeyLevel.ADMIN,
            key_scope=KeyScope.BUCKET,
            admin_task=task,
            audit=tuple(arguments[name][0] for name in parameters),
        )
    )


# ``sos.s3.access.history.bucket_snapshots`` adds the permissions on objects.
_LIST: Final = "s3:listbucket"
_declare = partial(declare_route, _ARGUMENTS, task="use snapshots")
_declare(ListSnapshots, "GET sos-snapshots [key] [after] [limit]", READ_SNAPSHOT)
_declare(CreateSnapshot, "PUT sos-snapshots name [at-ms] [ago-s]", _CREATE)
_declare(DeleteSnapshot, "DELETE sos-snapshots name", _DELETE)
_declare(DiffSnapshots, "GET sos-diff from [to] [prefix] [after] [limit]", READ_SNAPSHOT, _LIST)
_declare(ListPastObjects, "GET sos-past [prefix] [scope] [after]", READ_SNAPSHOT, _LIST)
_declare(
    RollbackBucket,
    "POST sos-rollback snapshot [prefix] [keep-encryption]",
    READ_SNAPSHOT,
    _CREATE,
    _LIST,
)
_declare(
    ForkBucket,
    "POST sos-fork target [snapshot] [keep-encryption] [allow-denied-readers]",
    READ_SNAPSHOT,
    _LIST,
)
_declare(GetBucketTask, "GET sos-task id", READ_SNAPSHOT)
_declare(CancelBucketTask, "POST sos-cancel id", READ_SNAPSHOT, _LIST)
_declare(PutBucketHistory, "PUT sos-history keep-s", _CREATE, _DELETE)
_declare(PutSnapshotSchedule, "PUT sos-schedule every-s [keep]", _CREATE, _DELETE)
_declare(DeployWebsite, "POST sos-deploy snapshot", DEPLOY_WEBSITE)

"""Operations that compact a member's catalog and report the progress."""

from typing import Annotated, Final

from msgspec import Struct

from sos.admin.messages import JsonObject
from sos.admin.operations.codes import Code
from sos.admin.operations.declaration import Audit, AuthPolicy, Barrier, Operation, Started
from sos.base.names.admin_actions import Admin
from sos.base.text.validation import text_form

# A compacting node applies no entries, so it may be unable to pass a read barrier.
_WHILE_COMPACTING: Final = AuthPolicy(barrier=Barrier.BEST_EFFORT)


class StartCompaction(Struct, frozen=True, forbid_unknown_fields=True):
    name: Annotated[
        str,
        text_form(
            "[a-z0-9-]{1,32}",
            "1 to 32 lowercase letters, digits or hyphens",
            description="The member's name.",
        ),
    ]
    request: Annotated[
        str,
        text_form(
            "[0-9a-f]{1,64}",
            "1 to 64 hexadecimal digits",
            description="A random hexadecimal id. Repeating a request has no effect.",
        ),
    ]


class CompactionRow(Struct, frozen=True, kw_only=True):
    """A member's compaction. The last three fields describe the last one that ended."""

    name: str
    obstacle: str | None  # Why the member cannot be asked to compact.
    phase: str
    requests: tuple[str, ...]
    copied_bytes: int
    before_bytes: int | None
    after_bytes: int | None
    error: str | None


class CompactionList(Struct, frozen=True):
    nodes: list[CompactionRow]


COMPACTION_PROGRESS = Operation(
    "GET",
    "/compaction",
    body=JsonObject,
    reply=CompactionList,
    needs=Admin.CLUSTER,
    audit=Audit("compaction.status", is_polled=True),
    auth=_WHILE_COMPACTING,
)
START_COMPACTION = Operation(
    "POST",
    "/compaction",
    body=StartCompaction,
    reply=Started,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    needs=Admin.CLUSTER,
    audit=Audit("compaction.start", arguments=("name", "request")),
)

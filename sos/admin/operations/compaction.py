"""Operations that compact a member's catalog and report the progress."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Struct

from sos.admin.messages import JsonObject
from sos.admin.operations.declaration import Audit, AuthPolicy, Barrier, Operation
from sos.base.admin_actions import Admin
from sos.base.validation import text_form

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


COMPACTION_PROGRESS = Operation(
    "GET",
    "/compaction",
    body=JsonObject,
    needs=Admin.CLUSTER,
    audit=Audit("compaction.status", is_polled=True),
    auth=_WHILE_COMPACTING,
)
START_COMPACTION = Operation(
    "POST",
    "/compaction",
    body=StartCompaction,
    needs=Admin.CLUSTER,
    audit=Audit("compaction.start", arguments=("name", "request")),
)

"""Operations that start a scrub and report its progress and findings."""

from typing import Annotated

from msgspec import Meta, Struct

from sos.admin.messages import JsonObject
from sos.admin.operations.declaration import Audit, AuthPolicy, Barrier, Operation, Started
from sos.base.names.admin_actions import Admin
from sos.base.text.validation import text_form


class StartScrub(Struct, frozen=True):
    request: Annotated[
        Annotated[str, text_form("[0-9a-f]{1,64}", "1 to 64 hexadecimal digits")] | None,
        Meta(description="The id of a running scrub, to announce it to members that missed it."),
    ] = None


START_SCRUB = Operation(
    "POST",
    "/scrub",
    body=StartScrub,
    reply=Started,
    needs=Admin.CLUSTER,
    audit=Audit("scrub.start", result=("request",)),
)
DAMAGED_OBJECTS = Operation(
    "GET",
    "/damaged",
    body=JsonObject,
    reply=dict[str, list[str]],
    needs=Admin.CLUSTER,
    audit=Audit("damaged.list"),
    auth=AuthPolicy(barrier=Barrier.BEST_EFFORT),
)

"""The operation that returns the findings which the public status must not show."""

from msgspec import Struct

from sos.admin.operations.declaration import Audit, NoArguments, Operation
from sos.base.names.admin_actions import Admin
from sos.status.doctor.findings import FindingRow


class FindingList(Struct, frozen=True):
    findings: list[FindingRow]


LIST_FINDINGS = Operation(
    "GET",
    "/findings",
    body=NoArguments,
    reply=FindingList,
    needs=Admin.CLUSTER,
    audit=Audit("findings.list", is_polled=True),
)

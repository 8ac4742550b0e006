"""What the audit log says about the keys of a request that fails midway."""

import pytest

from sos.s3.audit import DONE, ChangeAudit
from sos.s3.routing.declaration import Resource
from sos.s3.routing.registry import ROUTES


@pytest.mark.parametrize(
    ("error_code", "outcome"),
    [("InternalError", "unknown"), ("", "unknown"), ("SlowDown", "SlowDown")],
)
def test_failure_keeps_earlier_outcomes_and_claims_no_more_than_it_knows(error_code, outcome):
    (declaration,) = ROUTES[Resource.BUCKET]["POST", "delete"]
    audit = ChangeAudit(declaration, {})
    audit.note_key("DeleteObject", "first")
    audit.note_key("DeleteObject", "second")
    audit.settle_key(DONE)

    assert audit.request_fields()["failed_key_count"] == 1
    assert [line["outcome"] for line in audit.key_fields(error_code)] == ["done", outcome]

"""Doctor names a node that refuses all uploads, unless another finding has the cause."""

import pytest

from sos.status.doctor.diagnosis import diagnose
from sos.status.doctor.findings import Severity
from sos.status.doctor.runbooks import Runbook
from tests.support.samples.cluster_status import cluster_status as _status
from tests.support.samples.cluster_status import member_row as _row

TEXT = "n2 has refused every upload for 40 s"


def findings(*, lacks_space=False, third=None, **changes):
    storage = {"refused_uploads": {"duration_s": 40, "lacks_space": lacks_space}}
    rows = _row("n1"), _row("n2", storage=storage), _row("n3", **(third or {}))
    warning = {"code": "uploads_refused", "text": TEXT, "peer": "n2"}
    return diagnose(_status(*rows, warnings=[TEXT], coded_warnings=[warning], **changes))


@pytest.mark.parametrize("lacks_space", [False, True])
def test_node_is_named_if_no_disk_is_known_to_be_full(lacks_space):
    (finding,) = findings(lacks_space=lacks_space)
    assert ("if space was just freed" in finding.do) is lacks_space
    assert "clients can use another node" in finding.do
    assert (finding.severity, finding.what) == (Severity.BROKEN, TEXT)
    assert finding.runbook is Runbook.UPLOADS_REFUSED
    assert "restart n2" in finding.do


@pytest.mark.parametrize("lacks_space", [False, True])
@pytest.mark.parametrize("state", ["disk_low", "disk_full"])
def test_full_disk_explains_only_refusals_for_space(state, lacks_space):
    found = findings(lacks_space=lacks_space, third={state: True})
    assert {Runbook.DISK_LOW, Runbook.DISK_FULL} & {finding.runbook for finding in found}
    assert any(finding.what == TEXT for finding in found) != lacks_space


def test_clients_of_the_only_node_are_sent_to_no_other():
    warning = {"code": "uploads_refused", "text": TEXT, "peer": "n1"}
    found = diagnose(_status(_row("n1"), warnings=[TEXT], coded_warnings=[warning]))
    (finding,) = (finding for finding in found if finding.what == TEXT)
    assert "another node" not in finding.do


def test_missing_leader_explains_all_refusals():
    assert [finding.runbook for finding in findings(leader=None)] == [Runbook.NO_LEADER]

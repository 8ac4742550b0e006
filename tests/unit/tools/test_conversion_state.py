"""Whether a start converts, from what each drive shows."""

import pytest

from sos.tools.movers.conversion.start import needs_conversion
from sos.tools.movers.conversion.state import DriveState, Record, newest_record

MINIO = DriveState(activity_ns=1)
UNFINISHED = DriveState(
    has_inner_store=True, store_id="a", is_unfinished=True, record=Record(revision=9)
)
FINISHED = DriveState(
    has_inner_store=True, store_id="a", has_seen_end=True, record=Record(revision=2)
)
OF_ANOTHER_STORE = DriveState(has_inner_store=True, store_id="b", has_seen_end=True)
WITHOUT_RECORD = DriveState(has_inner_store=True, store_id="a")


@pytest.mark.parametrize(
    ("drives", "converts"),
    [
        ([MINIO, MINIO, MINIO], True),
        ([UNFINISHED, UNFINISHED, MINIO], True),
        ([UNFINISHED, UNFINISHED, WITHOUT_RECORD], True),
        ([UNFINISHED, UNFINISHED, OF_ANOTHER_STORE], True),
        ([UNFINISHED, UNFINISHED, FINISHED], False),
        ([MINIO, MINIO, FINISHED], False),
        ([WITHOUT_RECORD], False),
    ],
)
def test_only_a_store_that_cannot_have_served_converts(drives, converts):
    """P40: a drive that returns cannot start the conversion again."""
    assert needs_conversion(dict(enumerate(drives))) == converts


def test_the_record_of_a_drive_that_missed_the_end_does_not_count():
    assert newest_record({"late": UNFINISHED, "other": FINISHED}) == FINISHED.record

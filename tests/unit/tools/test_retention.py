"""Which backups a prune keeps."""

import pytest

from sos.tools.backup.retention import Retention

HOUR_MS = 3_600_000


@pytest.mark.parametrize(
    ("hours", "last", "daily", "kept"),
    [
        ([1, 2, 3], 2, 0, "bc"),
        ([1, 2, 3], 0, 0, "c"),
        ([1, 23, 24, 25, 500, 501], 0, 2, "df"),
        ([1, 23, 24, 25, 500, 501], 2, 3, "bdef"),
        ([500, 501, 1], 0, 1, "c"),  # The clock went back.
        ([None, 2, 3], 2, 1, "bc"),
        ([None, 2, 3], 1, 2, "ac"),
        ([1, 2, None], 1, 0, "bc"),
    ],
)
def test_selection(hours, last, daily, kept):
    times = {name: hour and hour * HOUR_MS for name, hour in zip("abcdef", hours, strict=False)}
    assert Retention(last=last, daily=daily).select(times) == set(kept)

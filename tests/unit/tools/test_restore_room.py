"""The check of free space before `sos restore --missing`."""

import pytest

from sos.status.capacity_types import ReplicationStatus
from sos.status.status_types import ClusterStatus
from sos.tools.movers.restore.missing import _check_room
from sos.tools.movers.restore.staging import TooLittleSpace


@pytest.mark.parametrize(("fragment_bytes", "fitting"), [(900, 200), (600, 300)])
def test_fragments_that_are_left_of_lost_blobs_count_as_room(fragment_bytes, fitting):
    blobs = ReplicationStatus(erasure="2+1", encoded_bytes=600, fragment_bytes=fragment_bytes)
    status = ClusterStatus(cluster_id="c", node="d1@1", usable_bytes=200, replication=blobs)
    _check_room(status, fitting)
    with pytest.raises(TooLittleSpace):
        _check_room(status, fitting + 1)

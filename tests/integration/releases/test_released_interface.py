"""Everything in released_interface.txt still holds. Additions to the interface are allowed."""

import pytest

from tests.support.cluster.nodes import REPOSITORY
from tests.support.release.interface import observe, pinned, with_implied


@pytest.mark.timeout(600)
def test_nothing_released_is_missing_or_changed(tmp_path):
    missing = sorted(pinned() - with_implied(observe(REPOSITORY, tmp_path)))
    assert not missing, "released, but now missing or changed:\n" + "\n".join(missing)

"""Version numbers stay unused after a return to an earlier state, whatever the clock does."""

import pytest

from sos.base.features import LEVEL_SAFE_DEFAULTS
from sos.base.timing.clock import SystemIds
from sos.catalog.schema.commands import RaiseLevel, SetVersioning
from sos.catalog.schema.model import Versioning
from sos.cluster.requests.number_skips import NumberSkips
from tests.support.clock import ManualClock
from tests.support.samples.catalog import ROOT, put
from tests.support.samples.uploads import open_catalog

YEAR_S = 365 * 86400


class Leader:
    def __init__(self, catalog):
        self.catalog = catalog
        self.clock = ManualClock()
        self.skips = NumberSkips(catalog.store, self.clock, SystemIds())
        catalog.do(SetVersioning(access_key=ROOT, bucket="bucket", versioning=Versioning.ENABLED))

    def write(self, term=1):
        """Return the log position in a new version's number."""
        if command := self.skips.command_for_entry(term):
            self.catalog.do(command)
        return self.catalog.do(put("k")).version >> 16


@pytest.fixture
def leader(tmp_path):
    with open_catalog(tmp_path) as catalog:
        catalog.do(RaiseLevel(level=LEVEL_SAFE_DEFAULTS))
        yield Leader(catalog)
        catalog.check()


def test_a_resumed_machine_skips_what_it_could_have_written_meanwhile(leader):
    before = leader.write()
    assert leader.write() == before + 1
    leader.clock.advance(60)
    assert leader.write() > before + 60 * 1000


def test_a_skip_whose_entry_failed_is_repeated(leader):
    assert leader.skips.command_for_entry(1) == leader.skips.command_for_entry(1) is not None


def test_numbers_ascend_and_fit_after_any_wrong_clock(leader):
    positions = [leader.write()]
    for term, years in enumerate((7000, -7000, -100), start=2):
        leader.clock.advance(years * YEAR_S)
        positions.append(leader.write(term))
    assert positions == sorted(set(positions))
    assert positions[-1] < 1 << 46
    assert positions[-1] - positions[1] > 4, "a clock that is behind causes a random skip"


def test_an_upgraded_cluster_skips_with_the_first_write_after_its_level_rises(tmp_path):
    with open_catalog(tmp_path) as catalog:
        catalog.do(RaiseLevel(level=LEVEL_SAFE_DEFAULTS - 1))
        leader = Leader(catalog)
        assert leader.skips.command_for_entry(1) is None
        before = leader.write()
        catalog.do(RaiseLevel(level=LEVEL_SAFE_DEFAULTS))
        assert leader.write() > before + 60 * 1000

"""A simulated cluster that collects garbage as seldom as a real one does."""

from copy import replace

from sos.base.limits import ORPHAN_AGE_S_MIN
from sos.config.model import Config
from tests.support.node_sim.cluster import Cluster


class ClusterWithDefaultGc(Cluster):
    def configured(self, config: Config) -> Config:
        return replace(config, test=replace(config.test, orphan_age_s=ORPHAN_AGE_S_MIN))

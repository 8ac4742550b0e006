"""The parts of the interface. Each part has one test case, and one file in ``pinned/``."""

from tests.support.release.interface import declarations, settings
from tests.support.release.interface.observer import Observer
from tests.support.release.interface.scenarios import (
    buckets,
    cluster,
    drives,
    identities,
    members,
    minio,
    standalone,
    tasks,
    transfers,
    websites,
)

WITHOUT_NODES = {
    "commands": declarations.command_facts,
    "routes": declarations.route_facts,
    "source": declarations.source_facts,
    "settings": settings.setting_facts,
}
SCENARIOS = {
    "cluster": cluster.run,
    "members": members.run,
    "buckets": buckets.run,
    "identities": identities.run,
    "minio": minio.run,
    "transfers": transfers.run,
    "drives": drives.run,
    "tasks": tasks.run,
    "websites": websites.run,
    "standalone": standalone.run,
}


def observe_scenario(name, commands, directory):
    """Run a scenario with the fork server ``commands``, and return its facts."""
    observer = Observer(commands, directory)
    SCENARIOS[name](observer)
    return observer.facts

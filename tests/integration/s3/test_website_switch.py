"""After an acknowledged switch of a website's snapshot, no node serves the previous release."""

import os
import signal
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from itertools import cycle

import pytest

from tests.support.cluster.objects import request
from tests.support.cluster.sites import Site, connect, serving_websites

RELEASES = ("blue", "green")
PATHS = ("/", "/app.js", "/only-blue", "/only-green")
CONNECTIONS_PER_NODE = 2
PAUSE_S = 0.01  # Between two requests of a connection, to bound the test's CPU time.
CHECKS_PER_NODE = 16  # After each switch.
UNAVAILABLE = 503
CONFIGURATION = """<WebsiteConfiguration>
  <IndexDocument><Suffix>index.html</Suffix></IndexDocument>
  <ErrorDocument><Key>404.html</Key></ErrorDocument>
  <Snapshot>{}</Snapshot>
</WebsiteConfiguration>"""


def files(release):
    """The script is large enough to be a blob, and the other files are in the catalog."""
    return {
        "index.html": f"home of {release}",
        "404.html": f"not in {release}",
        "app.js": release * 10_000,
        f"only-{release}": release,
    }


def release_of(path, response):
    """Return the release that has exactly this response, or None if the node was unavailable."""
    seen = (response.status, response.read().decode())
    key = path.removeprefix("/") or "index.html"
    for release in RELEASES:
        bodies = files(release)
        if seen == ((200, bodies[key]) if key in bodies else (404, bodies["404.html"])):
            return release
    assert response.status == UNAVAILABLE, f"{path} belongs to no release: {str(seen)[:300]}"
    return None


@dataclass
class Period:
    """The time from the acknowledgement of one switch to the start of the next."""

    release: str
    checks: Counter = field(default_factory=Counter)


class Visitors:
    """Requests pages from all nodes. A request within one period must see the period's release."""

    def __init__(self, cluster, site, pool):
        self.cluster, self.site = cluster, site
        self.period = None
        self.stopping = threading.Event()
        self.loops = [pool.submit(self._visit, n) for n in cluster.nodes * CONNECTIONS_PER_NODE]

    def switch(self, release, node):
        # `sos bucket website` sends further requests, during which a late node could catch up.
        self.period = None
        body = CONFIGURATION.format(release).encode()
        response = request(node, "PUT", f"/{self.site.bucket}", query="website=", body=body)
        assert response.status == 200, response
        self.period = Period(release)

    def wait_for_checks(self, nodes):
        def are_checked():
            for loop in self.loops:
                if loop.done():
                    loop.result()
            return all(self.period.checks[node.name] >= CHECKS_PER_NODE for node in nodes)

        self.cluster.wait(are_checked, f"the nodes serve {self.period.release}", deadline_s=60)

    def _visit(self, node):
        paths = cycle(PATHS)
        with connect(node) as connection:
            while not self.stopping.wait(PAUSE_S):
                path, period = next(paths), self.period
                self.site.send(connection, path)
                release = release_of(path, connection.getresponse())
                if release and period and period is self.period:
                    assert release == period.release, f"{node.name} served the old {path}"
                    period.checks[node.name] += 1


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with serving_websites(tmp_path_factory.mktemp("switch"), count=3) as running:
        yield running


@pytest.fixture(scope="module")
def site(cluster):
    site = Site(cluster.leader())
    for release in RELEASES:
        for key, body in files(release).items():
            site.upload(key, body)
        site.snapshot(release)
        site.s3.delete_object(Bucket=site.bucket, Key=f"only-{release}")
    site.upload("index.html", "draft")
    return site


@pytest.fixture
def visitors(cluster, site):
    site.configure(f"--error 404.html --snapshot {RELEASES[-1]}")
    with ThreadPoolExecutor(len(cluster.nodes) * CONNECTIONS_PER_NODE) as pool:
        visitors = Visitors(cluster, site, pool)
        yield visitors
        visitors.stopping.set()
        for loop in visitors.loops:
            loop.result()


@contextmanager
def paused_core(node):
    """The node's gateway keeps running, with a catalog that falls behind."""
    pid = node.children()["core"]
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def test_no_node_serves_the_old_release_after_a_switch(cluster, visitors):
    for release, node in zip(RELEASES * 9, cycle(cluster.nodes)):
        visitors.switch(release, node)
        visitors.wait_for_checks(cluster.nodes)


@pytest.mark.parametrize("part", ["node", "core"])
def test_follower_that_missed_a_switch_never_serves_the_old_release(cluster, site, visitors, part):
    paused = cluster.paused if part == "node" else paused_core
    for release in RELEASES:
        leader = cluster.leader()
        follower, other = (node for node in cluster.nodes if node is not leader)
        with ExitStack() as stack:
            waiting = {path: stack.enter_context(connect(follower)) for path in PATHS}
            with paused(follower):
                visitors.switch(release, leader)
                for path, connection in waiting.items():
                    site.send(connection, path)
                visitors.wait_for_checks([leader, other])
            for path, connection in waiting.items():
                assert release_of(path, connection.getresponse()) in (release, None), path
        visitors.wait_for_checks(cluster.nodes)

"""In generated worlds, every report on access agrees with what real requests get."""

from contextlib import contextmanager

import pytest

from tests.support.cluster.nodes import MASTER_KEY, Cluster
from tests.support.oidc.issuer import LoopbackIssuer
from tests.support.rights.bucket_show import BucketShow
from tests.support.rights.callers import new_connections, old_sessions
from tests.support.rights.changes import changes
from tests.support.rights.explanations import check_explanations
from tests.support.rights.failover import check_failover
from tests.support.rights.list_buckets import check_list_buckets
from tests.support.rights.lists import change_access, check_lists
from tests.support.rights.observation import Observation
from tests.support.rights.probes import READS, WRITES
from tests.support.rights.site import Site
from tests.support.rights.verdict import TIMEOUT_S, run_examples
from tests.support.rights.worlds import World

pytestmark = pytest.mark.timeout(TIMEOUT_S)

MODES = {"default": (), "minio": ("--s3-compat", "minio")}
# The examples of a test continue until they have met each of its cases.
REPORT_CASES = {
    *(
        f"{report}: {claim}"
        for report in (
            "bucket show",
            "key list",
            "user list",
            "user show",
            "role list",
            "role show",
        )
        for claim in ("yes", "partly", "no")
    ),
    *(f"{report}: {claim}" for report in ("may now", "policy explain") for claim in ("yes", "no")),
    "ListBuckets: all",
    "ListBuckets: granted by name",
    "anonymous access",
    "access across accounts",
    "a person has access",
    "a limited key has access",
    "a kept leading slash",
    "a dropped leading slash",
}
RARE_REPORT_CASES = {
    "a key or session is refused",
    "a user can grant rights",
    "an object of another account",
    "an old sign-in can do more than a new one",
    "only an object is public",
}
FAILOVER_CASES = {"equal sites", "a user can do more", "the source drops leading slashes"}
RARE_FAILOVER_CASES = {
    "a person can do more",
    "an old session can do more",
    "a paused mirror is more open",
    "a bucket of another account",
}


@pytest.fixture
def issuer():
    with LoopbackIssuer(algorithm="ES256") as started:
        for name in ("authorization", "token", "userinfo"):
            started.discovery[f"{name}_endpoint"] = f"{started.url}/{name}"
        started.responses["/userinfo"] = (200, {}, b'{"sub": "person"}')
        yield started


@contextmanager
def running_site(directory, issuer, mode):
    flags = ("--log-level", "warning", *MODES[mode])
    environment = {"SOS_MASTER_KEY": MASTER_KEY}
    with Cluster(directory, count=1, flags=flags, environment=environment) as cluster:
        cluster.start()
        yield Site(cluster.nodes[0], issuer)


def check_reports(site, world, *, is_minio_mode):
    site.apply(world.steps)
    connections = old_sessions(site, world)
    site.apply(changes(world, world.random.randint(1, 3)))
    may_now = change_access(site, world)
    connections |= new_connections(site, world)
    shown = [BucketShow(site, bucket) for bucket in world.buckets]
    observation = Observation(site, world, connections)
    for abilities in (READS, WRITES):
        check_explanations(observation, observation.probe(abilities))
    for report in shown:
        report.check(observation)
    check_lists(observation, may_now)
    check_list_buckets(observation, is_minio_mode=is_minio_mode)
    observation.note_features()
    return observation.verdict


@pytest.mark.parametrize(("mode", "first_case"), [("default", 0), ("minio", 1000)])
def test_reports_agree_with_real_requests(tmp_path, issuer, mode, first_case):
    with running_site(tmp_path, issuer, mode) as site:

        def example(seed):
            world = World(seed)
            with site.hosting(world):
                return check_reports(site, world, is_minio_mode=mode == "minio"), site.log

        cases = REPORT_CASES | (RARE_REPORT_CASES if mode == "default" else set())
        run_examples(example, first_case=first_case, count=4, cases=cases)


@pytest.mark.parametrize(("mode", "first_case"), [("default", 200), ("minio", 3000)])
def test_dry_run_names_whoever_gains_by_a_failover(tmp_path, issuer, mode, first_case):
    with (
        running_site(tmp_path / "source", issuer, mode) as source,
        running_site(tmp_path / "target", issuer, mode) as target,
    ):

        def example(seed):
            world = World(seed, is_mirrored=True)
            with source.hosting(world), target.hosting(world):
                return check_failover(source, target, world), source.log

        cases = FAILOVER_CASES | (RARE_FAILOVER_CASES if mode == "default" else set())
        run_examples(example, first_case=first_case, count=4, cases=cases)

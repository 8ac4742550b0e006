"""Access settings change repeatedly while simulated nodes fail, under the real authorization."""

import json
from collections.abc import Callable, Coroutine
from typing import Any, Final

import pytest

from sos.base.errors import NotAllowed
from sos.catalog.schema.model import ANONYMOUS, AccessKeyId, AccessKeyRecord, BucketSetting, Stored
from sos.catalog.schema.results import Done
from sos.s3.access.authorize import RequestAuthorization
from sos.s3.access.buckets.bucket_settings import REMOVED
from sos.s3.access.buckets.rules_cache import RulesCache
from sos.s3.access.evaluation import SharedState
from sos.s3.auth.caller import ANONYMOUS_CALLER
from sos.s3.auth.callers import Callers
from sos.service.catalog_access.session import CatalogSession
from sos.service.objects.requests import FoundObject, ObjectRef, PutRequest
from sos.service.services import Services
from tests.support.node_sim.cluster import ACCESS_KEY, Cluster
from tests.support.node_sim.faults import NETWORK_AND_PROCESS_FAULTS as FAULTS
from tests.support.node_sim.faults import Fault, Injector
from tests.support.node_sim.scenario import ANSWER_S
from tests.support.node_sim.schedule import capturing_logs, draw_faults, run_plain
from tests.support.node_sim.workloads.access_changes import REVOCATIONS
from tests.support.node_sim.workloads.clients import BUCKET, Body
from tests.support.node_sim.workloads.users import FakeClient
from tests.support.s3.requests import find_operation, make_head
from tests.support.samples.catalog import PLAIN

SECONDS: Final = 12.0  # duration of the faults, in virtual time
ROUNDS_MIN: Final = 5
ANONYMOUS_KEY: Final = ANONYMOUS_CALLER.key
OWNER: Final = AccessKeyRecord(
    access_key=AccessKeyId(ACCESS_KEY), secret_key="s", root=True, enabled=True, created_ms=1
)
POLICY: Final = json.dumps(
    {
        "Statement": {
            "Effect": "Allow",
            "Principal": "*",
            "Action": ["s3:GetObject", "s3:PutObject"],
            "Resource": f"arn:aws:s3:::{BUCKET}/*",
        }
    }
).encode()
Ask = Callable[[Services, CatalogSession], Coroutine[Any, Any, Any]]


class Workload:
    """The owner makes the bucket public, makes it private, and then writes a secret.

    Anonymous clients read and write throughout.
    """

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.seen: list[bytes] = []
        self.denied = 0
        self.rounds = 0
        self.is_running = True

    def as_key(self, key: AccessKeyRecord, method: str, target: str, ask: Ask):
        """Wrap ``ask`` so that it runs in the session of an S3 request signed with ``key``."""

        async def authorized(cases: Services) -> object:
            client = FakeClient()
            clock = self.cluster.machines["n1"].clock
            shared = SharedState(client, clock, RulesCache(), Callers(clock=clock))
            caller = ANONYMOUS_CALLER
            if key is not ANONYMOUS_KEY:
                caller = cases.sessions.catalog.peek(
                    lambda view: shared.callers.find_key(view, key.access_key)
                )
            headers = {"content-length": "0"} if method == "PUT" else {}
            operation = find_operation(method, target, headers)
            auth_type = "" if key is ANONYMOUS_KEY else "REST-HEADER"
            head = make_head(method, target, headers)
            authorization = RequestAuthorization(shared, caller, operation, head, client, auth_type)
            return await ask(cases, cases.sessions.for_request(authorization))

        return authorized

    # --- the owner --------------------------------------------------------------------------------
    def until_success(self, method: str, target: str, ask: Ask) -> Any:
        """Retry the request through random gateways until it succeeds."""
        world = self.cluster.world
        while True:
            assert world.wait_for(lambda: bool(self.cluster.serving()), ANSWER_S)
            gateway = world.load.choice(self.cluster.serving())
            answers = self.cluster.call(self.as_key(OWNER, method, target, ask), gateway)
            world.wait_for(lambda a=answers, g=gateway: bool(a) or g.loop.is_dead, ANSWER_S)
            if answers and isinstance(answers[0], Done | Stored | FoundObject):
                return answers[0]

    def configure(self, setting: BucketSetting, document: bytes | None) -> None:
        selector = "policy" if setting is BucketSetting.POLICY else "publicAccessBlock"
        method = "PUT" if document else "DELETE"
        self.until_success(
            method,
            f"/{BUCKET}?{selector}",
            lambda cases, session: cases.buckets.put_setting(
                session, OWNER.access_key, BUCKET, setting, document
            ),
        )

    def write(self, data: bytes) -> None:
        self.until_success("PUT", f"/{BUCKET}/k", put(OWNER.access_key, data))

    def read(self) -> bytes | None:
        found = self.until_success("GET", f"/{BUCKET}/k", get(OWNER.access_key))
        assert isinstance(found, FoundObject)
        return found.data

    def run_round(self) -> None:
        """Check that no other client overwrites an object while the bucket is private."""
        secret = b"secret %d" % self.rounds
        self.write(b"for all")
        self.configure(BucketSetting.POLICY, POLICY)
        self.cluster.world.run_for(0.1)
        self.configure(BucketSetting.POLICY, None)
        self.write(secret)
        for _ in range(3):
            self.cluster.world.run_for(0.05)
            assert self.read() == secret, "overwritten under a revoked grant"
        self.rounds += 1

    # --- anonymous clients ------------------------------------------------------------------------
    def send_anonymous_requests(self) -> None:
        world = self.cluster.world
        if self.is_running:
            world.at(world.load.uniform(0.005, 0.05), self.send_anonymous_requests)
        if not self.cluster.serving():
            return
        if world.load.random() < 0.6:
            self.cluster.call(
                self.as_key(ANONYMOUS_KEY, "GET", f"/{BUCKET}/k", self._read_anonymously)
            )
        else:
            work = put(ANONYMOUS, b"anonymous")
            self.cluster.call(self.as_key(ANONYMOUS_KEY, "PUT", f"/{BUCKET}/k", work))

    async def _read_anonymously(self, cases: Services, session: CatalogSession) -> None:
        try:
            found = await get(ANONYMOUS)(cases, session)
        except NotAllowed:
            self.denied += 1
            return
        if isinstance(found, FoundObject):
            self.seen.append(found.data or b"")


def get(key: AccessKeyId) -> Ask:
    return lambda cases, session: cases.reader.find(
        session, ObjectRef(key, BUCKET, "k"), with_body=True, skips_other_keys=True
    )


def put(key: AccessKeyId, data: bytes) -> Ask:
    request = PutRequest(ObjectRef(key, BUCKET, "k"), PLAIN)
    return lambda cases, session: cases.objects.put(
        session, request, Body(data, 0.0, declares_length=True)
    )


@pytest.mark.parametrize("seed", range(2))
def test_access_changes_take_effect_atomically_on_all_nodes(seed: int) -> None:
    """P2 for permissions: a revoked grant can neither read nor overwrite a later write."""
    cluster = Cluster(seed, gateways=1)
    try:
        with capturing_logs(cluster):
            _run(cluster, seed)
    finally:
        cluster.close()


def _run(cluster: Cluster, seed: int) -> None:
    world = cluster.world
    cluster.start()
    assert world.wait_for(cluster.is_serving, ANSWER_S)
    made = cluster.call(
        lambda cases: cases.buckets.create(cases.sessions.internal(), OWNER.access_key, BUCKET)
    )
    assert world.wait_for(lambda: bool(made), ANSWER_S)
    workload, injector = Workload(cluster), Injector(cluster)
    workload.configure(BucketSetting.PUBLIC_ACCESS_BLOCK, REMOVED)
    begin = world.now
    for fault in draw_faults(seed, 3, SECONDS):
        if fault.kind in FAULTS:
            world.at(fault.at, lambda fault=fault: injector.inject(fault))
    cluster.keep_up(lambda: world.process.uniform(0.1, 2.5))
    workload.send_anonymous_requests()
    while world.now < begin + SECONDS or workload.rounds < ROUNDS_MIN:
        workload.run_round()
    workload.is_running = False
    cluster.watch.check()
    assert not [data for data in workload.seen if data.startswith(b"secret")]
    assert {b"for all", b"anonymous"} <= set(workload.seen), "the bucket was never public"
    assert workload.denied, "the bucket was never private"


@pytest.mark.timeout(240)
def test_revocations_hold_for_users_sessions_and_uploads_in_progress():
    """P28: every kind of revocation races with requests, across a failover."""
    faults = [Fault(2.0, "isolate", "n2", "", 1.0), Fault(5.0, "hand_over", "leader", "", 0.0)]

    report = run_plain(
        1,
        faults=faults,
        identities=True,
        encryption=True,
        seconds=15.0,
        load="light",
        timers="short",
    )

    assert not report.violations, str(report.violations[0])
    events = ["user_allowed", "upload_revoked", *(f"access_{kind}" for kind in REVOCATIONS)]
    assert [event for event in events if not report.counts[event]] == []

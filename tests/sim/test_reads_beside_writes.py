"""P8: a GET or HEAD waits for the writes that can change its answer, and for no others.

On a fast disk a node applies each entry before a read can notice, so a broken filter passes most
tests. Here one node's disk hangs or is slow, while the others acknowledge writes.
"""

import asyncio
import json
from collections import Counter
from contextlib import ExitStack, closing, contextmanager
from copy import replace
from functools import partial
from random import Random
from unittest.mock import patch

import pytest

from sos.base.errors import Corruption
from sos.base.features import LEVEL_SERVED_MIN
from sos.base.names.snapshot_names import alias_of
from sos.catalog.schema.commands import CreateAccessKey, RaiseGcWatermark, RevokeAccessKey
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.snapshots.history import CreateSnapshot
from sos.cluster.bootstrap import formation_record
from sos.cluster.requests.proposer import Proposer
from sos.s3.http.connection import Connection
from sos.service.objects.reader import ObjectReader
from tests.support.node_sim.checks import Watch
from tests.support.node_sim.cluster import ACCESS_KEY
from tests.support.node_sim.faults import Fault, Injector
from tests.support.node_sim.schedule import capturing_logs, run_plain
from tests.support.node_sim.work import WorkCluster
from tests.support.s3.raw_client import Credentials, RawClient, crc32_base64
from tests.support.samples.catalog import blob_body, put
from tests.support.seeds import seed_of

ROOT = Credentials(access_key=ACCESS_KEY, secret_key="secret" * 4)
GUEST = Credentials(access_key="GUEST", secret_key="guest" * 4)
_PROMPT_S = 0.5  # Of virtual time. A request that takes longer waits for the hung disk.
_ANSWER_S = 10.0


class Request(asyncio.Transport):
    """One S3 request on its own connection to a simulated gateway."""

    def __init__(self, app, loop, data):
        super().__init__()
        self._response = b""
        connection = Connection(app, loop, lambda _: None)
        loop.call_soon(connection.connection_made, self)
        loop.call_soon(connection.data_received, data)

    @property
    def answer(self):
        """The status and the body of a success, or None while there is no response."""
        if not self._response:
            return None
        status = int(self._response.split()[1])
        return status, self._response.partition(b"\r\n\r\n")[2] if status == 200 else b""

    def write(self, data):
        self._response += data

    def can_write_eof(self):
        return True

    def is_closing(self):
        return False

    def set_write_buffer_limits(self, high=None, low=None):
        pass


class Site(WorkCluster):
    """Three nodes that serve S3. The test reads at ``slow``, and writes at ``fast``."""

    watch_type = Watch
    uses_threads = True

    def __init__(self, *, tls):
        self._tls = tls
        self._hang = ExitStack()
        super().__init__(seed=1)

    def configured(self, config):
        config = super().configured(config)
        return replace(config, node=replace(config.node, tls=self._tls))

    def begin(self, slow_role):
        self.serve()
        leader = self.leader()
        self.fast, follower = (machine for machine in self.machines.values() if machine != leader)
        self.slow = leader if slow_role == "leader" else follower
        self.write("PUT", "/data")
        for key in ("written", "other"):
            self.write("PUT", f"/data/{key}", body=b"old")

    def start_request(self, machine, method, path, keys=ROOT, **options):
        client = RawClient("s3", 9000, keys)
        client.signer.now = self.world.wall_ms() / 1000
        data = b"".join(client.build(method, path, **options))
        return Request(self._apps[machine.name], machine.gateways[0].loop, data)

    def await_answer(self, request, seconds=_ANSWER_S):
        self.world.wait_for(lambda: request.answer is not None, seconds, step_s=0.005)
        self.watch.check()
        return request.answer

    def write(self, method, path, **options):
        answer = self.await_answer(self.start_request(self.fast, method, path, **options))
        assert answer is not None
        assert answer[0] in (200, 204)

    def propose(self, command):
        gateway = self.fast.gateways[0]
        answers = self.call(lambda cases: cases.sessions.internal().propose(command), gateway)
        assert self.world.wait_for(partial(bool, answers), _ANSWER_S, step_s=0.005)
        assert not isinstance(answers[0], Rejection | Exception), answers[0]

    def read_promptly(self, method, path, **options):
        """Return the answer of the slow node, or None if the request waits."""
        return self.await_answer(self.start_request(self.slow, method, path, **options), _PROMPT_S)

    def hang(self):
        """Hang the slow node's disk, once its catalog is current and its gateway has read.

        A leader must sync and apply a write to acknowledge it, so only its catalog's commit hangs.
        """
        for _ in range(3):
            assert self.world.wait_for(self.is_whole, _ANSWER_S)
            self.read_promptly("GET", "/data/other")
            self.world.run_for(0.5)
        self.slow.threads.fast_share = 0.0  # A call on the loop would block the core.
        for worker in self.slow.threads.workers.values():
            worker.is_slow = True
        if self.slow is self.leader():
            self.hang_catalog_commit()
        else:
            self.slow.threads.hang(60.0)
            self._hang.callback(self.slow.threads.hang, 0.0)

    def hang_catalog_commit(self):
        """Let the slow node's journal and apply work, but no view show their result."""
        worker = self.slow.threads.workers["apply"]
        commit = self.slow.store.commit
        enter = worker._enter

        def enter_unless_commit(action):
            return worker.call._step.args != (commit,) and enter(action)

        self._hang.enter_context(patch.object(worker, "_enter", enter_unless_commit))

    def end_hang(self):
        self._hang.close()

    def read_after_waiting(self, method, path, **options):
        """Check that a read waits for the disk, and return its answer once the disk works."""
        request = self.start_request(self.slow, method, path, **options)
        early = self.await_answer(request, _PROMPT_S)
        assert early is None, f"P8: {method} {path} did not wait, and got {early}"
        self.end_hang()
        return self.await_answer(request)


@contextmanager
def _running(tls, slow_role="follower"):
    site = Site(tls=tls)
    with capturing_logs(site), closing(site):
        site.begin(slow_role)
        yield site


# Gateways exchange positions only with TLS. Without it, every read takes the core's read index.
@pytest.fixture(params=["on", "off"], ids=["position", "read index"])
def tls(request):
    return request.param


@pytest.fixture
def site(tls):
    with _running(tls) as running:
        yield running


@pytest.mark.parametrize("slow_role", ["follower", "leader"])
def test_read_waits_only_for_writes_to_its_own_key(tls, slow_role):
    with _running(tls, slow_role) as site:
        site.write("PUT", "/second")
        site.write("PUT", "/second/written", body=b"second")
        site.hang()
        site.write("PUT", "/data/written", body=b"new")
        if slow_role == "follower":  # The leader would apply these only after its commit.
            site.write("PUT", "/data/later", body=b"new")
            site.propose(RaiseGcWatermark(watermark_index=1))

        assert site.read_promptly("GET", "/data/other") == (200, b"old")
        assert site.read_promptly("HEAD", "/data/other") == (200, b"")
        assert site.read_promptly("GET", "/data/missing") == (404, b"")
        assert site.read_promptly("GET", "/second/written") == (200, b"second")
        assert site.read_after_waiting("GET", "/data/written") == (200, b"new")


def test_settings_that_a_read_needs_wait_only_for_their_own_change(site):
    origin = {"origin": "https://app.example"}
    owner = {"x-amz-expected-bucket-owner": site.slow.member.record.owner_id}
    preflight = origin | {"access-control-request-method": "GET"}
    rule = "<CORSRule><AllowedOrigin>*</AllowedOrigin><AllowedMethod>GET</AllowedMethod></CORSRule>"
    cors = f"<CORSConfiguration>{rule}</CORSConfiguration>".encode()
    site.hang()
    site.write("PUT", "/data/written", body=b"new")

    assert site.read_promptly("GET", "/data/other", headers=origin) == (200, b"old")
    assert site.read_promptly("GET", "/data/other", headers=owner) == (200, b"old")
    assert site.read_promptly("GET", "/data//other") == (404, b"")
    assert site.read_promptly("OPTIONS", "/data/other", headers=preflight) == (403, b"")
    site.write("PUT", "/data", query=[("cors", "")], body=cors)
    assert site.read_after_waiting("OPTIONS", "/data/other", headers=preflight) == (200, b"")


def test_read_waits_for_each_key_of_a_batch_delete(site):
    objects = "".join(f"<Object><Key>{key}</Key></Object>" for key in ("a", "written", "z"))
    body = f"<Delete>{objects}</Delete>".encode()
    checksum = {"x-amz-checksum-crc32": crc32_base64(body)}
    site.hang()
    site.write("POST", "/data", query=[("delete", "")], headers=checksum, body=body)

    assert site.read_promptly("GET", "/data/other") == (200, b"old")
    assert site.read_after_waiting("HEAD", "/data/written") == (404, b"")


def test_read_waits_for_its_key_at_the_end_of_a_long_backlog(site):
    """The core examines a backlog in batches, so its filter can lack the last entries."""
    site.slow.member.raft._settings = replace(site.slow.member.raft._settings, apply_bytes_max=1)
    site.hang()
    for key in ("a", "b", "c", "d", "e", "written"):
        site.write("PUT", f"/data/{key}", body=b"new")

    assert site.read_after_waiting("GET", "/data/written") == (200, b"new")


def test_read_waits_for_the_revocation_of_its_access_key(site):
    site.propose(CreateAccessKey(access_key="GUEST", secret_key=GUEST.secret_key, created_ms=1))
    site.hang()
    assert site.read_promptly("GET", "/data/other", keys=GUEST) == (200, b"old")
    site.propose(RevokeAccessKey(access_key="GUEST"))

    assert site.read_after_waiting("GET", "/data/other", keys=GUEST) == (403, b"")


def test_read_waits_for_a_policy_that_denies_it(site):
    resource = "arn:aws:s3:::data/*"
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": resource}
    site.hang()
    site.write(
        "PUT", "/data", query=[("policy", "")], body=json.dumps({"Statement": deny}).encode()
    )

    assert site.read_after_waiting("GET", "/data/other") == (403, b"")


def test_read_waits_for_a_write_that_raises_the_feature_level(tls):
    with patch.object(formation_record, "LEVEL", LEVEL_SERVED_MIN), _running(tls) as site:
        site.hang()
        write = replace(put("written", bucket="data", access_key=ACCESS_KEY), is_form=True)
        with patch.object(Proposer, "_may_propose", return_value=True):  # No request can do this.
            site.propose(write)

        assert site.read_after_waiting("GET", "/data/other") == (200, b"old")


def test_read_waits_for_a_member_list(site):
    site.hang()
    index = site.leader().member.raft.commit_index
    site.add("n4", "10.0.0.4").start()
    request = {"action": "add", "name": "n4", "address": "10.0.0.4:9300"}
    while len(site.listed()) < 4 or site.watch.changed_index == index:
        site.ask_change(request)
        site.world.run_for(0.2)

    assert site.read_after_waiting("GET", "/data/other") == (200, b"old")


def test_listing_waits_for_every_write(site):
    site.hang()
    site.write("PUT", "/data/later", body=b"new")

    status, listing = site.read_after_waiting("GET", "/data")
    assert (status, b"<Key>later</Key>" in listing) == (200, True)


def test_read_in_a_bucket_with_object_lock_waits_for_every_write(site):
    """The end of a retention depends on the trusted time, whose record names no key."""
    site.write("PUT", "/locked", headers={"x-amz-bucket-object-lock-enabled": "true"})
    site.write("PUT", "/locked/key", body=b"old")
    site.hang()
    site.write("PUT", "/data/written", body=b"new")

    assert site.read_after_waiting("GET", "/locked/key") == (200, b"old")


def test_read_of_a_snapshot_waits_for_every_write(site):
    """Its authorization depends on the key in the bucket, which has another name."""
    now_ms = site.world.wall_ms()
    site.propose(CreateSnapshot(access_key=ACCESS_KEY, bucket="data", name="s", now_ms=now_ms))
    site.hang()
    site.write("PUT", "/data/written", body=b"new")

    assert site.read_after_waiting("GET", f"/{alias_of('data', 's')}/written") == (200, b"old")


def test_get_that_finds_no_replica_waits_before_it_reports_a_loss(site):
    """An unapplied entry that names no key may list another replica."""
    holders = tuple(machine.node_id for machine in site.machines.values())
    site.watch.is_static = False  # The blob has no files.
    site.propose(put("lost", blob_body(1, holders), bucket="data", access_key=ACCESS_KEY))
    site.hang()
    site.write("PUT", "/data/written", body=b"new")

    with patch.object(ObjectReader, "open", side_effect=Corruption("no replica")) as opened:
        assert site.read_after_waiting("GET", "/data/lost") == (500, b"")
    assert opened.call_count == 2


def test_read_waits_for_a_write_that_the_local_log_lacks():
    """The node's position has an empty filter, and only the leader's index shows the write."""
    with _running("on") as site:
        site.hang()
        site.write("PUT", "/data/later", body=b"new")
        assert site.read_promptly("GET", "/data/other") == (200, b"old")
        site.slow.clock.set_rate(0.001)  # The position does not expire.
        site.slow.core.loop.pause()
        site.write("PUT", "/data/written", body=b"new")

        answer = site.read_promptly("GET", "/data/written")
        assert answer is None, f"P8: the read did not wait, and got {answer}"


def test_read_waits_for_a_write_that_has_replaced_other_entries(tls):
    """A deposed leader's filter had the keys of its own entries, at the same indexes."""
    with _running(tls, "leader") as site:
        world, old = site.world, site.slow
        site.hang()
        site.write("PUT", "/data/later", body=b"new")
        assert site.read_promptly("GET", "/data/other") == (200, b"old")
        site.end_hang()
        assert world.wait_for(site.is_whole, _ANSWER_S)
        Injector(site).inject(Fault(0.0, "isolate", old.name, amount=60.0))
        raft = old.member.raft
        for number in range(4):
            site.start_request(old, "PUT", f"/data/uncommitted{number}", body=b"new")
            world.run_for(0.05)
        assert world.wait_for(lambda: site.leader() not in (None, old), _ANSWER_S)
        site.write("PUT", "/data/written", body=b"new")
        assert raft.last_index >= site.leader().member.raft.commit_index
        site.hang_catalog_commit()
        site.streams.heal(set(site.machines))
        with _losing_entries(raft):  # The read index arrives before the entries that it covers.
            reads = _read_repeatedly(site, "/data/written")
        assert raft.leader == site.leader().node_id
        assert not world.counts["log_truncated"]
        reads += _read_repeatedly(site, "/data/written")
        assert world.counts["log_truncated"]
        early = {request.answer for request in reads} - {None, (503, b"")}
        assert not early, f"P8: a read did not wait, and got {early}"

        site.end_hang()
        assert site.await_answer(site.start_request(old, "GET", "/data/written")) == (200, b"new")


def _losing_entries(raft):
    """Turn the appends that a node receives into heartbeats."""
    on_append = raft._follower.on_append

    def on_heartbeat(peer, message):
        on_append(peer, replace(message, terms=(), commands=()))

    return patch.object(raft._follower, "on_append", on_heartbeat)


def _read_repeatedly(site, path):
    reads = []
    for _ in range(75):
        reads.append(site.start_request(site.slow, "GET", path))
        site.world.run_for(0.02)
    return reads


_SECONDS = 20.0


def _faults_on_unequal_disks(seed):
    """One disk is always slow, and all hang in turn, while leaders fail and nodes fall behind."""
    draw = Random(f"{seed}/unequal disks")
    slow, second, _ = names = draw.sample(["n1", "n2", "n3"], 3)
    faults = [Fault(0.0, "slow_disk", slow, amount=_SECONDS)]
    for second_number in range(int(_SECONDS)):
        at = second_number + draw.random()
        faults.append(Fault(at, "hang_disk", draw.choice(names), amount=draw.uniform(0.2, 0.8)))
    faults += [
        Fault(draw.uniform(2.0, 3.0), "isolate", "leader", amount=2.5),
        Fault(draw.uniform(6.0, 7.0), "hand_over", "leader"),
        Fault(draw.uniform(7.0, 8.0), "isolate", slow, amount=5.0),
        Fault(draw.uniform(14.0, 15.0), draw.choice(["power_cut", "kill_core"]), second),
        Fault(draw.uniform(17.0, 18.0), "cut_one_way", *draw.sample(names, 2), amount=0.5),
    ]
    # An isolated leader must truncate its log only if it was proposing, so isolate several.
    faults += [Fault(at, "isolate", "leader", amount=1.5) for at in (0.3, 13.0, 16.0, 18.5)]
    return sorted(faults, key=lambda fault: fault.at)


def _run_on_unequal_disks(seed, tls):
    report = run_plain(
        seed,
        faults=_faults_on_unequal_disks(seed),
        reads_every_s=0.05,
        seconds=_SECONDS,
        tls=tls == "on",
        threads=True,
        checkpoints=seed % 2 == 1,
        identities=True,
        transactions=True,
        encryption=True,
    )
    assert not report.violations, f"seed {seed}: {report.violations[0]}"
    return report.counts


@pytest.mark.timeout(240)
def test_reads_skip_entries_and_stay_linearizable_on_unequal_disks(tls):
    """P2, P8, P28: every barrier, the history of each key and every revocation are checked."""
    counts = sum((_run_on_unequal_disks(seed, tls) for seed in range(2)), Counter())

    expected = ["read_skipped_writes", "leader_change", "user_denied"]
    expected += ["user_allowed", "log_truncated", "core.snapshot.installed install"]
    expected += ["quorum_read"] if tls == "on" else []
    assert [event for event in expected if not counts[event]] == []


@pytest.mark.timeout(240)
def test_reads_are_linearizable_on_unequal_disks_with_any_seed(tls):
    assert _run_on_unequal_disks(seed_of(2), tls)["read_skipped_writes"]

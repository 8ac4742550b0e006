"""Uploads that are encoded on arrival, with a fault or a change at a chosen step.

``PlacementWatch`` compares each commit with the simulated disks.
"""

import asyncio
from contextlib import closing, contextmanager
from functools import partial
from unittest.mock import Mock, call, patch

import pytest

from sos.base.checksum import crc64nvme
from sos.base.errors import OutcomeUnknown, Unavailable
from sos.base.limits import MIB
from sos.blob.erasure.codec import Coder
from sos.blob.retained_body import RetainedBody
from sos.catalog.schema.commands import PutObject
from sos.catalog.schema.model import Stored
from sos.catalog.schema.replicas.erasure import SetBucketErasure, SetErasureAge
from sos.service.catalog_access.session import CatalogSession
from sos.service.ingest.messages import NewVersion
from sos.service.objects.bodies import StagedBlob
from sos.service.objects.requests import ObjectRef, PutRequest
from sos.shared.redundancy import Scheme
from tests.support.crash.calls import _read
from tests.support.node_sim.erasure_scenario import Coded
from tests.support.node_sim.placement_faults import _blobs_on
from tests.support.node_sim.scenario import KEY
from tests.support.node_sim.schedule import capturing_logs
from tests.support.node_sim.workloads.clients import BUCKET, HEADERS, Body, body_of, etag_of

SCHEME = Scheme(2, 1)
CHUNK_BYTES = 16_000
SMALL_BYTES, STREAMED_BYTES = 20_001, 2_200_001
each_size = pytest.mark.parametrize(
    "size", [SMALL_BYTES, STREAMED_BYTES], ids=["small", "streamed"]
)


class PacedBody(Body):
    """Sends its first chunk at once, and pauses after each chunk."""

    async def __aiter__(self):
        for start in range(0, len(self._data), CHUNK_BYTES):
            yield self._data[start : start + CHUNK_BYTES]
            await asyncio.sleep(self._pause_s)


class Upload:
    """A PUT in progress on the coordinator."""

    def __init__(self, cluster, size=SMALL_BYTES, pause_s=0.0):
        self._cluster = cluster
        self.key = str(len(cluster.uploads))
        data = body_of(len(cluster.uploads), size)
        self.etag, self._crc64 = etag_of(data), crc64nvme(data).to_bytes(8)
        put = partial(self._put, PacedBody(data, pause_s, declares_length=True))
        self.answers = cluster.call(put, cluster.coordinator.gateways[0])
        cluster.uploads.append(self)

    async def _put(self, body, cases):
        target, began_s = (
            ObjectRef(access_key=KEY, bucket=BUCKET, key=self.key),
            self._cluster.world.now,
        )
        request = PutRequest(target=target, headers=HEADERS)
        answer = await cases.objects.put(cases.sessions.internal(), request, body)
        self.took_s = self._cluster.world.now - began_s
        return answer

    def stored(self):
        """Wait for the acknowledgement, and return the record of the blob."""
        cluster = self._cluster
        cluster.wait(lambda: bool(self.answers))
        cluster.watch.check()
        assert isinstance(self.answers[0], Stored), f"P39: the upload failed: {self.answers}"
        (record,) = (one for one in cluster.watch.bodies() if one.crc64 == self._crc64)
        return record


class Arriving(Coded):
    """``coordinator`` receives the uploads, and faults hit ``target``. Both begin as followers."""

    def begin(self):
        self.uploads = []
        self.start()
        self.wait(self.is_whole)
        self.ask(lambda cases, session: cases.buckets.create(session, KEY, BUCKET))
        self.set_scheme(SCHEME)
        self.world.run_for(2.0)
        followers = [one for one in self.machines.values() if one is not self.leader()]
        self.coordinator, self.target = followers[:2]

    @contextmanager
    def before_commit(self):
        """Hold an upload between the sync of its fragments and its proposal."""
        commit, held, is_held = StagedBlob.commit, [], True

        async def commit_later(staged, *arguments):
            held.append(staged.body)
            while is_held:  # noqa: ASYNC110 - the test runs outside of this event loop
                await asyncio.sleep(0.02)
            return await commit(staged, *arguments)

        with patch.object(StagedBlob, "commit", commit_later):
            upload = Upload(self)
            self.wait(lambda: bool(held))
        assert held[0].scheme == SCHEME
        upload.fragments = held[0].fragments
        yield upload
        is_held = False

    def check_reads(self):
        for upload in self.uploads:
            answers = self.call(partial(_read, upload.key))
            self.wait(partial(bool, answers))
            assert answers == [upload.etag], f"P39: object {upload.key} reads as {answers}"

    def check_after_blackout(self):
        """Every upload survives a power cut, and no file of a failed attempt remains."""
        for machine in self.machines.values():
            machine.kill(power=True)
        self.heal()
        self.wait(lambda: self.is_serving() and self.is_settled())
        self.check_reads()

    def wait_for_new_incarnation(self, machine):
        machine.start()
        self.wait(lambda: self.is_member(machine))


@contextmanager
def started(nodes=3, timers="long"):
    cluster = Arriving(1, nodes=nodes, timers=timers)
    with capturing_logs(cluster), closing(cluster):
        cluster.begin()
        yield cluster
        cluster.watch.check()


@pytest.fixture
def cluster():
    with started() as made:
        yield made


@each_size
def test_acknowledged_upload_survives_a_blackout_and_the_loss_of_a_node(cluster, size):
    """P39: the acknowledgement also waits for a target that writes half a second late."""
    late = cluster.target.gateways[0].loop
    late.pause()
    cluster.world.at(0.5, late.resume)

    record = Upload(cluster, size).stored()

    assert record.scheme == SCHEME
    files = set().union(*map(_blobs_on, cluster.machines.values()))
    assert files == {one.blob for one in record.fragments}
    for machine in cluster.machines.values():
        machine.kill(power=True)
    cluster.heal(cluster.machines.keys() - {cluster.coordinator.name})
    cluster.wait(lambda: cluster.leader() and len(cluster.serving()) == 2)
    cluster.check_reads()


def _fill(machine):
    """Let the next write to a blob file fail. The journal has room."""
    machine.disk.fail("pwrite", 1, "enospc", part="/blobs/")


_FAILURES = {
    "down": lambda cluster: cluster.target.kill(),
    "unplugged": lambda cluster: cluster.target.kill(power=True),
    "full": lambda cluster: _fill(cluster.target),
    "coordinator-full": lambda cluster: _fill(cluster.coordinator),
}


@each_size
@pytest.mark.parametrize("failure", _FAILURES)
def test_upload_falls_back_to_replicas_when_a_target_fails(cluster, failure, size):
    """P39: the request succeeds, and the background pass encodes the body later."""
    assert Upload(cluster, size).stored().scheme == SCHEME
    _FAILURES[failure](cluster)

    assert Upload(cluster, size).stored().is_replicated

    cluster.propose(SetErasureAge(after_s=1))
    cluster.check_after_blackout()
    cluster.wait(lambda: cluster.schemes() == {SCHEME})


def test_spare_member_takes_the_fragments_of_one_that_is_down():
    with started(4) as cluster:
        cluster.target.kill()
        cluster.world.run_for(5.0)

        assert [Upload(cluster).stored().scheme for _ in range(6)] == [SCHEME] * 6
        cluster.check_reads()


@pytest.mark.parametrize("hung", ["gateway", "disk"])
def test_hung_target_delays_only_a_few_writes(cluster, hung, monkeypatch):
    """P39: the target's core still answers, so the member counts as reachable."""
    assert Upload(cluster).stored().scheme == SCHEME
    gateway = cluster.target.gateways[0]
    if hung == "gateway":
        gateway.loop.pause()
    else:
        monkeypatch.setattr(gateway.loop, "_start_jobs", lambda pool: None)

    for _ in range(30):
        assert Upload(cluster).stored().is_replicated
        cluster.world.run_for(0.5)

    delays_s = [one.took_s for one in cluster.uploads if one.took_s > 0.5]
    assert 1 <= len(delays_s) <= 3
    cluster.target.kill_gateway(0)
    for _ in range(30):
        cluster.world.run_for(4.0)
        if scheme := Upload(cluster).stored().scheme:
            break
    assert scheme == SCHEME, "encoding on arrival resumes"
    cluster.check_reads()


@pytest.mark.parametrize("pause_s", [1.0, 8.0], ids=["trickling", "stalled"])
def test_slow_clients_leave_memory_for_a_fast_one(pause_s, monkeypatch):
    """P18: the slow uploads would fill the share for encoding, and they still succeed."""
    monkeypatch.setattr("sos.blob.upload_memory._RETAINED_BYTES_MAX", 24 << 20)
    with started() as cluster:
        size = CHUNK_BYTES * int(16 / pause_s)
        slow = [Upload(cluster, size, pause_s) for _ in range(18)]
        cluster.world.run_for(7.0)

        fast = Upload(cluster)

        assert fast.stored().scheme == SCHEME
        assert not any(one.answers for one in slow)
        assert None in {one.stored().scheme for one in slow}
        assert Upload(cluster, STREAMED_BYTES).stored().scheme == SCHEME, "the memory is released"
        cluster.check_reads()


@pytest.mark.parametrize("is_exempt", [False, True])
def test_import_that_must_be_split_gets_parts_that_fit_the_memory(is_exempt, monkeypatch):
    monkeypatch.setattr("sos.blob.upload_memory._RETAINED_BYTES_MAX", 20 * MIB)
    monkeypatch.setattr("sos.service.ingest.uploads.OBJECT_BYTES_MAX", 10 * MIB)
    data = body_of(0, 12 * MIB)
    version = NewVersion(
        key="large",
        origin=bytes(16),
        follows=None,
        modified_ms=1,
        is_null=True,
        size_bytes=len(data),
        etag=etag_of(data),
    )

    async def store(cases, session):
        bucket = await session.read(lambda view: view.bucket(BUCKET))
        chunks = aiter(Body(data, 0.0, declares_length=True))
        assert (await cases.ingest.store(session, bucket, version, chunks)).is_ok
        assert await _read(version.key, cases) == version.etag

    with started() as cluster:
        cluster.propose(SetBucketErasure(bucket=BUCKET, is_exempt=is_exempt))
        cluster.ask(store)

        schemes = [one.scheme for one in cluster.watch.bodies()]
        assert schemes == ([None] if is_exempt else [SCHEME] * 3)


def test_fragment_of_a_replaced_incarnation_is_not_committed(cluster):
    """P39: a target is wiped after its sync, and has rejoined before the commit."""
    with cluster.before_commit() as upload:
        cluster.watch.note_wipe(cluster.target)
        cluster.target.wipe()
        cluster.wait_for_new_incarnation(cluster.target)

    assert upload.stored().is_replicated
    cluster.check_after_blackout()


def test_fragment_that_is_wiped_just_before_the_commit_is_rebuilt(cluster):
    """P32, P39: nobody knows of the loss at the commit, so it uses up the parity."""
    with cluster.before_commit() as upload:
        cluster.watch.note_wipe(cluster.target)
        cluster.target.wipe()

    assert upload.stored().scheme == SCHEME
    cluster.check_reads()
    cluster.wait_for_new_incarnation(cluster.target)
    cluster.wait(lambda: len(cluster.watch.good_holders(upload.stored())) == SCHEME.total)
    cluster.check_after_blackout()


@pytest.mark.parametrize("step", ["before-proposal", "after-append"])
def test_upload_commits_once_across_a_change_of_leader(cluster, step):
    """P4, P39: the old leader holds one of the fragments."""
    old = cluster.leader()
    with cluster.before_commit() as upload:
        index = cluster.target.journal.last_index
    if step == "after-append":
        assert cluster.world.wait_for(
            lambda: cluster.target.journal.last_index > index, 1.0, step_s=0.00005
        )
    assert not upload.answers
    old.kill(power=True)

    assert upload.stored().fragments == upload.fragments
    cluster.check_after_blackout()


def test_fragments_of_an_upload_stay_when_its_answer_is_lost(cluster, monkeypatch):
    """P13, P39: the client gets an error, but the object exists."""
    propose = CatalogSession.propose

    async def lose_answer(session, command, *arguments):
        result = await propose(session, command, *arguments)
        if isinstance(command, PutObject):
            raise OutcomeUnknown("the leader changed")
        return result

    monkeypatch.setattr(CatalogSession, "propose", lose_answer)
    upload = Upload(cluster)
    cluster.world.run_for(2.0)

    cluster.watch.check()
    assert isinstance(upload.answers[0], OutcomeUnknown)
    assert cluster.schemes() == {SCHEME}
    cluster.check_after_blackout()


_CHANGES = {
    "scheme": lambda cluster: cluster.set_scheme(Scheme(2, 2)),
    "off": lambda cluster: cluster.set_scheme(None),
    "exempt": lambda cluster: cluster.propose(SetBucketErasure(bucket=BUCKET, is_exempt=True)),
}


@pytest.mark.parametrize("change", _CHANGES)
def test_setting_that_changes_before_the_commit_holds_for_the_upload(change):
    """P39: apply refuses the fragments, and the gateway writes replicas from them."""
    with started(4 if change == "scheme" else 3) as cluster:
        with cluster.before_commit() as upload:
            _CHANGES[change](cluster)

        record = upload.stored()

        assert (record.scheme, record.is_exempt) == (None, change == "exempt")
        cluster.world.run_for(1.0)  # Far less than the orphan age.
        assert set().union(*map(_blobs_on, cluster.machines.values())) == {record.blob}
        cluster.check_after_blackout()


def test_metric_counts_a_body_as_encoded_only_if_its_fragments_are_listed(cluster):
    counter = Mock()

    async def watch_counter(cases):
        cases.encoder._outcomes = counter

    cluster.call(watch_counter, cluster.coordinator.gateways[0])
    Upload(cluster).stored()
    with cluster.before_commit() as upload:
        _CHANGES["exempt"](cluster)
    upload.stored()

    assert counter.add.call_args_list == [call(1, "encoded"), call(1, "refused")]


def test_upload_is_not_encoded_before_the_age_that_the_operator_has_set(cluster):
    """P39: an operator who sets `erasure-after` relies on replicas for that long."""
    cluster.propose(SetErasureAge(after_s=3600))
    cluster.world.run_for(1.0)

    assert Upload(cluster).stored().is_replicated


def test_upload_with_wrong_parity_is_stored_as_replicas(cluster, monkeypatch):
    """P39: no replica exists from which wrong parity could be repaired later."""
    compute = Coder.compute

    def with_wrong_byte(*arguments):
        blocks = compute(*arguments)
        blocks[0][0] ^= 1
        return blocks

    monkeypatch.setattr(Coder, "compute", with_wrong_byte)

    assert Upload(cluster).stored().is_replicated
    cluster.check_reads()


def test_body_that_is_corrupted_in_memory_is_not_acknowledged(cluster, monkeypatch):
    """P7, P39: neither the fragments nor the replicas get new checksums over the damage."""
    receive = RetainedBody.receive

    async def corrupt(body, timeout_s):
        has_ended = await receive(body, timeout_s)
        if body.is_complete:
            body._blocks[0][100] ^= 1
        return has_ended

    monkeypatch.setattr(RetainedBody, "receive", corrupt)
    upload = Upload(cluster)
    cluster.wait(lambda: bool(upload.answers))

    assert isinstance(upload.answers[0], Unavailable)
    assert cluster.watch.bodies() == []


def test_upload_whose_fragments_were_swept_is_not_acknowledged():
    """P13, P39: the gateway stalls for longer than the orphan age."""
    with started(timers="short") as cluster:
        with cluster.before_commit() as upload:
            cluster.wait(lambda: not any(map(_blobs_on, cluster.machines.values())))
        cluster.wait(lambda: bool(upload.answers))

        assert not isinstance(upload.answers[0], Stored)
        assert cluster.rows() == []

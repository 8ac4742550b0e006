"""A simulated cluster with two replicas of each blob, which a test drives step by step."""

from contextlib import contextmanager
from typing import Final

from sos.catalog.schema.model import AccessKeyId, StoredHeaders
from sos.catalog.store.reading.rebalancing import current_pass
from sos.service.objects.requests import ObjectRef, PutRequest
from tests.support.node_sim.cluster import ACCESS_KEY
from tests.support.node_sim.placement_faults import PlacedCluster
from tests.support.node_sim.schedule import capturing_logs
from tests.support.node_sim.workloads.clients import BUCKET, Body, body_of

KEY = AccessKeyId(ACCESS_KEY)
ANSWER_S: Final = 40.0


class Scenario(PlacedCluster):
    def wait(self, condition):
        assert self.world.wait_for(condition, 60.0), self.describe_state()

    def ask(self, request):
        answers = self.call(lambda cases: request(cases, cases.sessions.internal()))
        self.wait(lambda: bool(answers))
        assert not isinstance(answers[0], Exception), answers[0]

    def propose(self, command):
        self.ask(lambda _, session: session.propose(command))

    def put(self, number):
        target = ObjectRef(access_key=KEY, bucket=BUCKET, key=str(number))
        request = PutRequest(target=target, headers=StoredHeaders(content_type="a/b"))
        body = Body(body_of(number, 20_000), 0.0, declares_length=True)
        self.ask(lambda cases, session: cases.objects.put(session, request, body))

    def follower(self):
        return next(one for one in self.machines.values() if one is not self.leader())

    def rebalance_pass(self):
        with self.leader().store.view() as view:
            return current_pass(view)

    def progress(self):
        return self.leader().member.replication.balance.progress()

    def holders(self):
        return {blob: set(record.holders) for blob, record in self.watch.blobs.items()}

    def entries_within(self, seconds):
        raft = self.leader().member.raft
        before = raft.commit_index
        self.world.wait_for(lambda: False, seconds)
        return raft.commit_index - before

    def stop(self, *machines):
        """Stop the nodes together as SIGTERM does: the gateways first, and then the cores."""
        gateways = [gateway for machine in machines for gateway in machine.gateways.values()]
        for processes in (gateways, [machine.core for machine in machines]):
            tasks = [process.loop.create_task(process.stop()) for process in processes]
            self.wait(lambda tasks=tasks: all(task.done() for task in tasks))
            for task in tasks:
                task.result()
            self.world.run_for(0.05)
        for machine in machines:
            machine.kill()


@contextmanager
def filled(cluster, *, blob_count):
    try:
        with capturing_logs(cluster):
            cluster.start()
            cluster.set_replicas(2)
            cluster.wait(cluster.is_whole)
            cluster.ask(lambda cases, session: cases.buckets.create(session, KEY, BUCKET))
            for number in range(blob_count):
                cluster.put(number)
            cluster.wait(lambda: cluster.is_whole() and cluster.rebalance_pass().after is None)
            yield cluster
            cluster.watch.check()
    finally:
        cluster.close()


def followers(cluster):
    return [machine for machine in cluster.machines.values() if machine is not cluster.leader()]

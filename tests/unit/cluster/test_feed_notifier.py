"""Only watched buckets end a batch early, and gateways learn only of visible events."""

from sos.cluster.peers import messages
from sos.cluster.peers.messages import ApplyNow
from sos.cluster.requests.feed_notifier import FeedNotifier
from sos.link.protocol import Watch


class Core:
    """The Raft node, the catalog and one gateway of a notifier. ``calls`` records its effects."""

    is_leader = True
    applied_index = 0

    def __init__(self):
        self.calls, self.announced, self._changed = [], [], set()
        self.feeds = FeedNotifier(
            self, take_changed=lambda: self._changed, broadcast=self._broadcast
        )

    def apply(self, index, *bucket_ids):
        self.calls.clear()
        self._changed = set(bucket_ids)
        self.feeds.on_applied(index)
        self.feeds.release()
        return self.calls

    def commit(self, index):
        self.calls.clear()
        self.applied_index = index
        self.feeds.release()
        return self.calls

    def _broadcast(self, payload):
        self.announced.append(frozenset(messages.decode(payload).bucket_ids))

    def apply_promptly(self, index):
        self.calls.append(("commit", index))

    def send_commit_index(self, peer):
        self.calls.append(("heartbeat", peer))

    def send_app(self, peer, payload):
        self.calls.append((peer, payload))

    def notify_feeds(self, bucket_ids):
        self.calls.append(("notify", bucket_ids))


def test_only_an_urgent_watch_ends_the_batch():
    core = Core()
    core.feeds.set_watch(core, 1, Watch.URGENT)
    core.feeds.set_watch(core, 2, Watch.BATCHED)
    assert core.calls == [("notify", [1]), ("notify", [2])]
    assert core.apply(5, 2, 3) == []
    assert core.commit(5) == [("notify", [2])]
    assert core.apply(6, 1) == [("commit", 6)]
    assert core.commit(6) == [("notify", [1])]
    assert core.commit(7) == []


def test_a_watch_that_arrives_during_the_batch_gets_its_events():
    core = Core()
    core.apply(5, 1)
    core.feeds.set_watch(core, 1, Watch.URGENT)
    assert ("commit", 5) in core.calls
    assert core.commit(5) == [("notify", [1])]


def test_the_leader_hurries_only_the_followers_that_watch_the_bucket():
    core = Core()
    core.feeds.set_peer_watches("a", frozenset({1}))
    core.feeds.set_peer_watches("b", frozenset({2}))
    assert core.apply(5, 1) == [("heartbeat", "a"), ("a", ApplyNow(5).encode())]
    core.is_leader = False
    assert core.apply(6, 1) == []


def test_a_lost_gateway_leaves_no_watch():
    core = Core()
    core.feeds.set_watch(core, 1, Watch.URGENT)
    core.feeds.forget_gateway(core)
    assert core.announced == [{1}, set()]
    assert (core.apply(5, 1), core.commit(5)) == ([], [])

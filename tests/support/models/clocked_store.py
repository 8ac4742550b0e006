"""A real catalog and trusted clock on a machine whose clock, uptime and downtime a test controls.

The store knows the true time of each write, so that a test can tell what ended early.
"""

from contextlib import closing, contextmanager
from copy import replace
from typing import NamedTuple

from sos.base.features import LEVEL
from sos.base.timing.slowdown import Slowdown
from sos.catalog.rules.history.reads import find_snapshot, snapshots_of
from sos.catalog.schema.buckets.lifecycle import pack_rules
from sos.catalog.schema.buckets.object_lock import DefaultRetention, pack_retention
from sos.catalog.schema.commands import (
    DeleteObject,
    DueVersion,
    Expire,
    PutBucketSetting,
    RaiseLevel,
    SetVersioning,
)
from sos.catalog.schema.model import ALWAYS, BucketSetting, LockMode, Versioning
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.snapshots.bucket_tasks import SetSnapshotSchedule
from sos.catalog.store.catalog_store import CatalogStore
from sos.cluster.peers.state import PeerState
from sos.cluster.schedulers.feed_expiry import FeedExpiry
from sos.cluster.schedulers.history_steps import HistorySteps
from sos.cluster.time.jumps import doubted_jumps
from sos.cluster.time.trusted_clock import TrustedClock
from sos.service.catalog_access.dating_clock import DatingClock
from sos.shared.lifecycle_rule import DAY_MS, LifecycleRule
from tests.support.samples.catalog import ROOT, Log, create_bucket, formation, put, run
from tests.support.samples.history import create_snapshot, delete_snapshot, set_window
from tests.support.samples.uploads import NOW, Catalog

MINUTE_MS = 60_000
HOUR_MS = 60 * MINUTE_MS
YEAR_MS = 365 * DAY_MS
EXPIRY_DAYS = 30
LOCK_DAYS = 2
WINDOW_DAYS = 60
SCHEDULED_KEEP = 3
PROPOSAL_MS = 4  # A gateway dates a write before the leader reads its own clock.


class MachineClock:
    def __init__(self, error_ms):
        self.true_ms = NOW
        self.running_ms = 0
        self.error_ms = error_ms
        self.has_ntp = False
        self.slept_ms = 0

    def monotonic(self):
        return self.running_ms / 1000

    def wall_ms(self):
        return self.true_ms + self.error_ms

    def suspended_s(self):
        return self.slept_ms / 1000

    def is_synchronized(self):
        return self.has_ntp and not self.error_ms


class Written(NamedTuple):
    key: str
    true_ms: int
    version: int  # Of the object in the bucket "locked".


class ClockedStore:
    """One node. "bucket" keeps history, and "expiring", "locked" and "scheduled" do as they say."""

    def __init__(self, catalog, error_ms, level):
        self.catalog = catalog
        self.clock = MachineClock(error_ms)
        self.written = []
        self._created_ms = self.clock.wall_ms()
        self._at_last_stop = None
        self.start()
        self.raise_level(level)
        for name in ("bucket", "expiring", "locked", "scheduled"):
            self.do(create_bucket(name))
        rule = LifecycleRule(name="rule", is_enabled=True, days=EXPIRY_DAYS)
        self._configure("expiring", BucketSetting.LIFECYCLE, pack_rules([rule]))
        self.do(SetVersioning(access_key=ROOT, bucket="locked", versioning=Versioning.ENABLED))
        retention = DefaultRetention(LockMode.COMPLIANCE, LOCK_DAYS, 0)
        self._configure("locked", BucketSetting.OBJECT_LOCK, pack_retention(retention))
        self.do(set_window(WINDOW_DAYS * DAY_MS // 1000, self.date_ms()))
        self.set_schedule(HOUR_MS // 1000)
        self.run_for(2000)

    def set_schedule(self, every_s):
        schedule = {"every_s": every_s, "keep": SCHEDULED_KEEP, "now_ms": self.date_ms()}
        self.do(SetSnapshotSchedule(access_key=ROOT, bucket="scheduled", **schedule))

    def _configure(self, bucket, setting, document):
        command = PutBucketSetting(
            access_key=ROOT, bucket=bucket, setting=setting, document=document
        )
        assert not isinstance(self.do(command), Rejection)

    def raise_level(self, level=LEVEL):
        self.do(RaiseLevel(level=level))
        self.tick()

    # --- the machine ------------------------------------------------------------------------------
    def start(self):
        self.trusted_clock = TrustedClock(
            clock=self.clock,
            open_view=self.catalog.store.view,
            majority_time_ms=self.clock.wall_ms,
            peers=PeerState(clock=self.clock, slowdown=Slowdown()),
            created_ms=self._created_ms,
            at_last_stop=self._at_last_stop,
        )
        self.trusted_clock.update()
        self._works = [HistorySteps().work, FeedExpiry(self.clock).work]

    def restart(self, *, off_ms=1000, error_ms=0, is_crash=False):
        if not is_crash:
            self._at_last_stop = self.trusted_clock.running_time()
        self.clock.true_ms += off_ms
        self.clock.running_ms = 0
        self.clock.error_ms = error_ms
        self.start()

    def pause(self, duration_ms):
        """Pause as a virtual machine does, without the kernel's knowledge."""
        self.clock.true_ms += duration_ms
        self.tick()
        self.tick()

    def run_for(self, duration_ms):
        """Run the leader's work at the start, at the end, and a few times in between."""
        self.tick()
        for _ in range(4):
            self._pass(duration_ms // 4)
            self.tick()

    def _pass(self, duration_ms):
        self.clock.true_ms += duration_ms
        self.clock.running_ms += duration_ms

    def tick(self):
        self.trusted_clock.update()
        if (command := self.trusted_clock.record_of_jump()) is not None:
            self.do(command)
        for work in self._works:
            with self.catalog.store.view() as view:
                steps = list(work.due(view, self.trusted_clock.update()))
            while steps:
                step = steps.pop()
                result = self.do(step)
                with self.catalog.store.view() as view:
                    following = work.following(view, self.trusted_clock.update(), step, result)
                steps += filter(None, [following])

    def do(self, command):
        """Commit a command as the leader does."""
        first = filter(None, [self.trusted_clock.record_for_entry()])
        return run(self.catalog.store, self.catalog.log, *first, command)[-1]

    def date_ms(self):
        return DatingClock(self.clock, lambda: self.trusted_clock.offset_ms).wall_ms()

    @property
    def offset_ms(self):
        """The difference between the clock and the trusted time, which doctor reports."""
        return self.trusted_clock.current.offset_ms

    # --- what users do ----------------------------------------------------------------------------
    def write(self):
        """Write a new key to each bucket, and let two seconds pass."""
        key, true_ms = f"key-{len(self.written)}", self.clock.true_ms
        date_ms = self.date_ms()
        self._pass(PROPOSAL_MS)
        for bucket in ("bucket", "expiring", "locked"):
            stored = self.do(put(key, bucket=bucket, modified_ms=date_ms))
        self.written.append(Written(key, true_ms, stored.version))
        self.run_for(2000 - PROPOSAL_MS)
        return self.written[-1]

    def doubts(self):
        """Return the ids of all doubted jumps, whether or not they can be confirmed."""
        return [jump.id for jump in doubted_jumps(self.trusted_clock.update().record)]

    def accept_clock(self, confirmed=()):
        self.trusted_clock.update()
        if (command := self.trusted_clock.record_of_acceptance(confirmed)) is not None:
            self.do(command)
        self.tick()

    def is_expired(self, written):
        """Propose the expiry by the node's own clock, which apply must not believe."""
        due = (DueVersion(written.key, 0, None),)
        self.do(Expire(bucket="expiring", now_ms=self.date_ms(), versions=due))
        with self.catalog.store.view() as view:
            return view.object(view.bucket("expiring").bucket_id, written.key) is None

    def is_unlocked(self, written):
        command = DeleteObject(access_key=ROOT, bucket="locked", key=written.key, condition=ALWAYS)
        command = replace(command, version=written.version, modified_ms=self.date_ms())
        return self.do(command) is not Rejection.OBJECT_LOCKED

    def keys_at(self, at_ms):
        """Return the keys of a snapshot with `--at`, or the rejection."""
        result = self.do(create_snapshot("at", now_ms=self.date_ms(), at_ms=at_ms))
        if isinstance(result, Rejection):
            return result
        with self.catalog.store.view() as view:
            bucket = view.bucket("bucket")
            number = find_snapshot(view, bucket, "at").number
            keys = {key for key, record in view.objects_at(bucket.bucket_id, number) if record}
        self.do(delete_snapshot("at"))
        return keys

    def scheduled(self):
        """Return the scheduled snapshots, the oldest first."""
        with self.catalog.store.view() as view:
            return list(snapshots_of(view, view.bucket("scheduled").bucket_id))


@contextmanager
def clocked_store(directory, *, error_ms=0, level=LEVEL):
    """Yield a new store, and audit its catalog afterwards."""
    with closing(CatalogStore.create(directory / "catalog", formation())) as store:
        catalog = Catalog(store, Log())
        yield ClockedStore(catalog, error_ms, level)
        catalog.check()

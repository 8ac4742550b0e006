"""A mirror, its snapshots and its history show only states that the source had."""

from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

from hypothesis import given, settings
from hypothesis import strategies as st

from sos.catalog.rules.history import task_steps
from sos.catalog.rules.history.reads import bucket_at, snapshots_of, state_at
from sos.catalog.rules.mirror import staging
from sos.catalog.rules.mirror.reads import find_body
from sos.catalog.schema.commands import DeleteBucket, SetVersioning
from sos.catalog.schema.mirroring.mirror_tables import HELD_BODIES, LEFTOVERS
from sos.catalog.schema.mirroring.mirrors import SweepMirror
from sos.catalog.schema.model import Versioning
from sos.catalog.schema.results import Done
from tests.support.samples.catalog import ROOT
from tests.support.samples.history import create_snapshot, delete_snapshot, set_window
from tests.support.samples.mirrors import ADOPT, PROMOTE, Target, identity, shared
from tests.support.samples.uploads import NOW, open_catalog

# No state is empty, so the bucket before its first round is none of them.
states = st.dictionaries(st.sampled_from([*"abcde", "l" * 900]), st.integers(0, 4), min_size=1)
EVENTS = ["second", "second", "snapshot", "past", "sweep", "trim", "short", "off", "day"]
WINDOWS_S = {"short": 2, "off": 0, "day": 86_400}


def listing(view, bucket):
    page = view.list_keys(bucket.bucket_id, limit=100, switch=bucket.switch)
    return {one.key: one.size_bytes for one in page.objects}


class Run(Target):
    def __init__(self, catalog, random):
        super().__init__(catalog)
        self.random = random
        self.applied = []
        self.visible = {}

    def interfere(self):
        event = self.random.choice(EVENTS)
        if event == "second":
            self.now_ms += 1000
        elif event == "sweep":
            self.do(SweepMirror(now_ms=self.now_ms))
        elif event == "trim":
            self.clean_up()
        elif event in WINDOWS_S:
            self.do(set_window(WINDOWS_S[event], self.now_ms))
        else:
            at_ms = self.random.randint(NOW, self.now_ms) if event == "past" else None
            self.do(
                create_snapshot(f"own{self.catalog.log.index}", now_ms=self.now_ms, at_ms=at_ms)
            )
        self.check()

    def check(self):
        with self.catalog.store.view() as view:
            bucket = view.bucket("bucket")
            assert listing(view, bucket) == self.visible
            snapshots = snapshots_of(view, bucket.bucket_id)
            numbers = {one.number for one in snapshots if one.name.startswith("own")}
            for at_ms in range(NOW, self.now_ms + 1, 1000) if self.applied else ():
                state = state_at(view, bucket, at_ms, self.now_ms)
                numbers.add(state and state[0])
            for number in numbers - {None}:
                assert listing(view, bucket_at(bucket, number)) in self.applied

    def transfer(self, state):
        self.begin()
        self.stage(deleted=tuple(key for key in self.visible if key not in state))
        held, record = set(self.visible.values()), self.record
        for key, size in sorted(state.items() - self.visible.items()):
            with self.catalog.store.view() as view:
                is_found = find_body(view, record, identity(size)) is not None
            assert is_found == (size > 0 and size in held)
            assert (self.stage(shared(key, size)) if is_found else self.store(key, size)) == Done()
            held.add(size)
            self.interfere()

    def apply(self, state):
        is_running = self.commit() != Done()
        while is_running:
            self.now_ms += self.random.choice([0, 1000])
            self.interfere()
            is_running = self.advance()
        self.visible = state
        self.applied.append(state)
        self.interfere()


@settings(max_examples=25, deadline=None)
@given(
    st.lists(states, min_size=2, max_size=6),
    st.sampled_from(Versioning),
    st.randoms(use_true_random=True),
)
def test_every_readable_state_was_the_source_s(tmp_path_factory, rounds, versioning, random):
    """P33."""
    with (
        TemporaryDirectory(dir=tmp_path_factory.getbasetemp()) as directory,
        patch.object(task_steps, "STEP_ROWS_MAX", 2),
        patch.object(staging, "STAGED_MAX", 2),
        open_catalog(Path(directory)) as catalog,
    ):
        own = {"access_key": ROOT, "bucket": "bucket"}
        is_new = versioning is Versioning.NEVER
        catalog.do(DeleteBucket(**own) if is_new else SetVersioning(**own, versioning=versioning))
        catalog.do(ADOPT)
        run = Run(catalog, random)
        for state in rounds:
            run.transfer(state)
            if not run.applied or random.random() < 0.8:  # Otherwise the round is abandoned.
                run.apply(state)
            catalog.check()

        catalog.do(set_window(0))
        with catalog.store.view() as view:
            names = [one.name for one in snapshots_of(view, view.bucket("bucket").bucket_id)]
        for name in names:
            assert catalog.do(delete_snapshot(name)) == Done()
        assert catalog.do(PROMOTE) == Done()
        run.clean_up()
        run.check()
        with catalog.store.view() as view:
            assert not any(view.has_rows(table.prefix) for table in (HELD_BODIES, LEFTOVERS))
        if is_new:
            assert catalog.blobs() == len(set(run.visible.values()) - {0})

"""Any sequence of copies, completions and deletions keeps exactly the bodies that are in use."""

import tempfile
from copy import replace
from pathlib import Path

from hypothesis import given, settings
from hypothesis import strategies as st

from sos.base.features import LEVEL_SAFE_DEFAULTS
from sos.base.limits import PART_BYTES_MIN
from sos.catalog.schema.commands import RaiseLevel, SharedParts
from sos.catalog.schema.extents import overlaps
from sos.catalog.schema.model import Stored
from sos.catalog.schema.results import Rejection
from sos.service.ingest.records import stored_extents
from tests.support.samples.catalog import blob_body, copy, delete, inline_body, put
from tests.support.samples.uploads import CRC, extent_of, open_catalog, shared_part

BODIES = [*(blob_body(n, size=PART_BYTES_MIN + 9) for n in range(3)), inline_body(3, b"0123456789")]
keys = st.sampled_from(["0", "1", "2", "3", "k"])
numbers = st.integers(1, 3)
extents = st.builds(extent_of, st.sampled_from(BODIES), st.integers(0, 2))
steps = st.one_of(
    st.tuples(st.just("part"), numbers, st.lists(extents, min_size=1, max_size=3)),
    st.tuples(st.just("complete"), st.sets(numbers, min_size=1)),
    st.tuples(st.just("copy"), keys, keys),
    st.tuples(st.just("delete"), keys),
    st.tuples(st.just("abort")),
)


class Model:
    """Runs each step on a catalog, and tracks the extents of every object and part."""

    def __init__(self, catalog):
        self.catalog = catalog
        self.objects = {str(number): [extent_of(body)] for number, body in enumerate(BODIES)}
        for key, body in zip(self.objects, BODIES, strict=True):
            catalog.do(put(key, body))
        self._begin()

    def _begin(self):
        self.upload = self.catalog.create()
        self.parts = {}

    def in_use(self):
        lists = (*self.objects.values(), *self.parts.values())
        return {extent.blob for listed in lists for extent in listed}

    def part(self, number, listed):
        result = self.catalog.do(shared_part(self.upload, number, *listed))
        if {extent.blob for extent in listed} <= self.in_use():
            assert isinstance(result, Stored)
            self.parts[number] = listed
        else:
            assert result is Rejection.SOURCE_CHANGED

    def complete(self, chosen):
        listed = sorted(chosen & self.parts.keys())
        if isinstance(self.catalog.complete(self.upload, *listed), Stored):
            self.objects["k"] = [extent for number in listed for extent in self.parts[number]]
            self._begin()

    def copy(self, source, key):
        with self.catalog.store.view() as view:
            record = view.object(self.catalog.bucket().bucket_id, source)
        if record is not None:
            parts = record.manifest and SharedParts(record.manifest, bytes(16))
            self.catalog.do(replace(copy(source, key), checksum=CRC, shared_parts=parts))
            self.objects[key] = self.objects[source]

    def delete(self, key):
        self.catalog.do(delete(key))
        self.objects.pop(key, None)

    def abort(self):
        self.catalog.abort(self.upload)
        self._begin()

    def check(self):
        self.catalog.check()
        bucket_id = self.catalog.bucket().bucket_id
        with self.catalog.store.view() as view:
            assert {body.blob for body in BODIES if view.blob(body.blob)} == self.in_use()
            for key, listed in self.objects.items():
                found = stored_extents(view, view.object(bucket_id, key))
                assert [extent[:5] for extent in found] == [extent[:5] for extent in listed]


@settings(max_examples=60, deadline=None)
@given(st.lists(steps, min_size=8, max_size=25))
def test_bodies_stay_exactly_while_they_are_in_use(sequence):
    with tempfile.TemporaryDirectory() as directory, open_catalog(Path(directory)) as catalog:
        catalog.do(RaiseLevel(level=LEVEL_SAFE_DEFAULTS))
        model = Model(catalog)
        for name, *arguments in sequence:
            getattr(model, name)(*arguments)
            model.check()


@given(
    st.lists(st.builds(range, st.integers(0, 5), st.integers(5, 9))),
    st.integers(0, 30),
    st.integers(0, 30),
)
def test_overlaps_select_the_same_bytes_as_a_slice(ranges, start, stop):
    joined = [offset for item in ranges for offset in item]

    selected = [range(*span) for _, *span in overlaps(ranges, start, stop)]

    assert [offset for item in selected for offset in item] == joined[start:stop]
    assert all(selected)

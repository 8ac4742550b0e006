"""Transactions, mixed with uploads and version deletes, agree with a model of plain lists."""

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from hypothesis import given, settings
from hypothesis import strategies as st

from sos.catalog.schema.commands import DeleteObject, SetVersioning
from sos.catalog.schema.model import NULL_VERSION, CopySourceCondition, Versioning
from sos.catalog.schema.results import Rejection, Transacted, TransactionRefused
from sos.catalog.schema.transaction import CopyKey, DeleteKey, KeyCondition, PutKey
from tests.support.samples.catalog import ROOT, inline_body, put_key, transact
from tests.support.samples.uploads import NOW, open_catalog

KEYS = ("a", "b", "c", "d", "e", "l" * 900)
keys = st.sampled_from(KEYS)
operations = st.tuples(st.sampled_from(["blob", "inline", "copy", "move", "delete"]), keys, keys)
steps = st.one_of(
    st.tuples(
        st.just("transact"),
        st.lists(operations, max_size=3),
        st.just([]) | st.lists(st.tuples(keys, st.booleans()), max_size=2),
    ),
    st.tuples(st.just("upload"), keys),
    st.tuples(st.just("erase"), keys, st.integers(0, 3)),
    st.tuples(st.just("version"), st.sampled_from([Versioning.ENABLED, Versioning.SUSPENDED])),
)


class Content(NamedTuple):
    etag: str
    size_bytes: int  # unique, so it identifies the bytes
    is_file: bool


class Model:
    """The (version, content) pairs of each key, newest first. A delete marker has no content."""

    def __init__(self, catalog):
        self.catalog = catalog
        self.versions = {key: [] for key in KEYS}
        self.versioning = Versioning.NEVER
        self.size_bytes = 0

    def current(self, key):
        return self.versions[key][0][1] if self.versions[key] else None

    def write(self, key, content):
        is_enabled = self.versioning is Versioning.ENABLED
        version = self.catalog.log.index << 16 if is_enabled else NULL_VERSION
        self.versions[key] = [one for one in self.versions[key] if one[0] != version]
        if content is not None or self.versioning is not Versioning.NEVER:
            self.versions[key].insert(0, (version, content))

    def version(self, versioning):
        self.catalog.do(SetVersioning(access_key=ROOT, bucket="bucket", versioning=versioning))
        self.versioning = versioning

    def upload(self, key):
        self.size_bytes += 1
        upload = self.catalog.create(key)
        self.catalog.part(upload, 1, self.catalog.body(self.size_bytes), key)
        etag = self.catalog.complete(upload, 1, key=key).etag
        self.write(key, Content(etag, self.size_bytes, True))

    def erase(self, key, at):
        if self.versions[key]:
            version, _ = self.versions[key].pop(at % len(self.versions[key]))
            self.catalog.do(
                DeleteObject(
                    access_key=ROOT, bucket="bucket", key=key, version=version, modified_ms=NOW
                )
            )

    def plan(self, kind, key, source):
        """Return an operation, and the (key, content) pairs that it writes."""
        if kind == "delete":
            return DeleteKey(key=key), [(key, None)]
        if kind in ("copy", "move"):
            writes = [(key, self.current(source)), *([(source, None)] if kind == "move" else [])]
            return CopyKey(key=key, source=source, is_move=kind == "move"), writes
        size = self.size_bytes = self.size_bytes + 1
        body = self.catalog.body(size) if kind == "blob" else inline_body(9000 + size, bytes(size))
        md5 = size.to_bytes(16, "big")
        return put_key(key, body, md5=md5), [(key, Content(md5.hex(), size, kind == "blob"))]

    def refusal(self, planned, conditions):
        written = [(key, at) for at, (_, writes) in enumerate(planned) for key, _ in writes]
        for count, (key, at) in enumerate(written):
            if key in dict(written[:count]):
                return TransactionRefused(reason=Rejection.KEY_WRITTEN_TWICE, operation=at)
        if failed := [
            at for at, (key, exists) in enumerate(conditions) if bool(self.current(key)) != exists
        ]:
            return TransactionRefused(reason=Rejection.CONDITIONS_FAILED, conditions=tuple(failed))
        for at, (operation, _) in enumerate(planned):
            if isinstance(operation, PutKey | DeleteKey):
                continue
            if self.current(operation.source) is None:
                return TransactionRefused(reason=Rejection.NO_SUCH_SOURCE_KEY, operation=at)
            if operation.source == operation.key:
                return TransactionRefused(reason=Rejection.SELF_COPY_WITHOUT_CHANGE, operation=at)
        return None

    def transact(self, drawn, conditions):
        planned = [self.plan(*one) for one in drawn]
        command = transact(
            *(operation for operation, _ in planned),
            conditions=tuple(
                KeyCondition(key, CopySourceCondition(**{name: ("*",)}))
                for key, exists in conditions
                for name in ["if_match" if exists else "if_none_match"]
            ),
        )
        result = self.catalog.do(command)
        if (refusal := self.refusal(planned, conditions)) is not None:
            assert result == refusal, "P24"
            return
        assert isinstance(result, Transacted), "P24"
        copied = [writes[0][1].etag for one, writes in planned if isinstance(one, CopyKey)]
        assert list(result.copied_etags) == copied
        for key, content in [write for _, writes in planned for write in writes]:
            self.write(key, content)
            is_versioned = self.versioning is not Versioning.NEVER
            assert result.version == (self.versions[key][0][0] if is_versioned else None)

    def compare(self):
        with self.catalog.store.view() as view:
            bucket_id = view.bucket("bucket").bucket_id
            for key, versions in self.versions.items():
                current = view.object(bucket_id, key)
                found = [current, *view.older_versions(bucket_id, key)] if current else []
                assert [(one.version, one.etag, one.size_bytes) for one in found] == [
                    (version, *(content or ("", 0))[:2]) for version, content in versions
                ], "P24"
        used = {content for versions in self.versions.values() for _, content in versions}
        assert self.catalog.blobs() == sum(one.is_file for one in used - {None}), "P13 P14"


@settings(max_examples=60, deadline=None)
@given(history=st.lists(steps, min_size=8, max_size=30))
def test_any_history_of_transactions_gives_the_versions_of_the_model(history):
    """P13, P14, P24: a transaction changes all its keys or none, and keeps only the used blobs."""
    with TemporaryDirectory() as directory, open_catalog(Path(directory)) as catalog:
        model = Model(catalog)
        for name, *arguments in [("upload", "a"), ("upload", "b"), ("upload", "c"), *history]:
            getattr(model, name)(*arguments)
            model.compare()

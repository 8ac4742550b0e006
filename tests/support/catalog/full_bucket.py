"""A bucket that has rows in every table, for tests of how long each row lives."""

from copy import replace

from sos.base.crypto.key_wrapping import WrappedKey
from sos.base.features import LEVEL, LEVEL_LARGE_STORES, LEVEL_TEAMS
from sos.catalog.rules.mirror.settings import basis_of
from sos.catalog.schema import commands, keys
from sos.catalog.schema.backups import LifecyclePause, PauseReason
from sos.catalog.schema.feed.changes import EventPosition, TrimFeed
from sos.catalog.schema.mirroring.mirrors import EndMirror, Handover
from sos.catalog.schema.model import StoredHeaders, Versioning
from sos.catalog.schema.replicas.erasure import SetBucketErasure
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.security.identities import ChangeIdentities
from sos.catalog.schema.tables import MASTER_KEYS
from sos.catalog.store.writing.wrapped_keys import next_batch
from tests.support.catalog.master_keys import BOTH, OLD, encrypted
from tests.support.samples.catalog import ROOT, delete, put
from tests.support.samples.codec_cases import ALL_COMMANDS
from tests.support.samples.history import create_snapshot, delete_snapshot, set_window
from tests.support.samples.identities import PROVIDER, SEAL
from tests.support.samples.mirrors import ADOPT, Target
from tests.support.samples.uploads import NOW

DELETE_BUCKET = commands.DeleteBucket(access_key=ROOT, bucket="bucket", abandons_uploads=True)


class FullBucket:
    """A bucket with rows in every table that a bucket owns, in a catalog with every secret."""

    def __init__(self, catalog, level=LEVEL):
        self.catalog, self.versions = catalog, []
        webhook = ALL_COMMANDS["put_webhook"]
        pause = LifecyclePause(reason=PauseReason.RESTORE, since_ms=NOW)
        self.do(
            replace(webhook, record=replace(webhook.record, target=WrappedKey("", b"hook"))),
            ChangeIdentities(access_key=ROOT, seen=(), providers=(PROVIDER,), seals=(SEAL,)),
            commands.SetVersioning(access_key=ROOT, bucket="bucket", versioning=Versioning.ENABLED),
            replace(ALL_COMMANDS["notification_rule"], access_key=ROOT),
            commands.PauseLifecycle(bucket="bucket", pause=pause),
            SetBucketErasure(bucket="bucket", is_exempt=True),
            ALL_COMMANDS["set_snapshot_schedule"],
            set_window(60),
        )
        if level >= LEVEL_LARGE_STORES:
            self.do(ALL_COMMANDS["set_lifecycle_progress"])
        self.rotate("", OLD)
        self.add_objects()
        lease = replace(ALL_COMMANDS["set_mirror_lease"], base=0, takes_snapshot=True)
        self.do(create_snapshot("daily"), create_snapshot("gone"), delete_snapshot("gone"), lease)
        self.do(replace(ALL_COMMANDS["put_tags_with_time"], key="short", modified_ms=NOW))
        self.add_objects()
        catalog.part(catalog.create(), 1, catalog.body(5))
        source = replace(ADOPT.source, secret=BOTH.wrap(OLD, b"secret"))
        if level >= LEVEL_TEAMS:
            self.inherit_denies(source)
        self.do(ALL_COMMANDS["start_fork"], replace(ADOPT, source=source))

    def inherit_denies(self, source):
        self.do(replace(ADOPT, source=source))
        mirror = Target(self.catalog).record
        handover = Handover(basis=basis_of(self.catalog.bucket(), mirror), inherited_denies=(b"d",))
        self.do(EndMirror(bucket="bucket", handover=handover))
        self.do(delete_snapshot(mirror.adopted_snapshot))

    def do(self, *steps):
        for command in steps:
            result = self.catalog.do(command)
            assert not isinstance(result, Rejection), command
        return result

    def add_objects(self):
        for key in ("short", "long" * 200):
            encryption = encrypted(b"data key")
            stored = self.do(replace(put(key, modified_ms=NOW), encryption=encryption))
            self.versions.append(replace(delete(key), version=stored.version, modified_ms=NOW))
            upload = commands.CreateUpload(
                access_key=ROOT,
                bucket="bucket",
                key=key,
                random=b"r" * 8,
                initiated_ms=NOW,
                headers=StoredHeaders(),
                encryption=encryption,
            )
            self.do(upload)

    def rotate(self, old, new):
        self.do(commands.AdoptMasterKey(key_id=new, replaces=old))
        while True:
            with self.catalog.store.view() as view:
                state = view.get(MASTER_KEYS, None)
                if state.position is None:
                    return
                batch = next_batch(view, state, BOTH)
            self.do(batch)

    def rows(self):
        with self.catalog.store.view() as view:
            return list(view.scan_rows(b"", b"\x00"))

    def tables(self, containing=b""):
        return {keys.table_name(key) for key, stored in self.rows() if containing in key + stored}

    def empty(self):
        """Remove what prevents the deletion, and check that each part does prevent it."""
        adopted = Target(self.catalog).record.adopted_snapshot
        while self.do(ALL_COMMANDS["advance_task"]).existed:
            pass
        self.do(*(delete(key, bucket="fork") for key in {one.key for one in self.versions}))
        self.do(replace(DELETE_BUCKET, bucket="fork"))
        history = delete_snapshot("daily"), delete_snapshot(adopted), set_window(0)
        for step in (EndMirror(bucket="bucket"), *self.versions, *history):
            assert isinstance(self.catalog.do(DELETE_BUCKET), Rejection)
            self.do(step)

    def delete(self):
        """Delete the bucket, and do the leader's later work."""
        bucket_id = self.catalog.bucket().bucket_id
        self.do(DELETE_BUCKET, TrimFeed(bucket_id=bucket_id, through=EventPosition(0, 0)))
        Target(self.catalog).clean_up()

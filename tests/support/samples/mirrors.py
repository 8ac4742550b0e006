"""Commands and rows of a mirror's target, and a driver for its catalog."""

import json
from copy import replace

from sos.base.crypto.key_wrapping import WrappedKey
from sos.catalog.rules.history.reads import histories
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.commands import CopyObject, ImportVersion, RaiseLevel, WholeContent
from sos.catalog.schema.mirroring.mirror_tables import (
    HELD_BODIES,
    INHERITED_DENIES,
    LEFTOVERS,
    MIRRORS,
    HeldBody,
    InheritedDenies,
    Leftover,
)
from sos.catalog.schema.mirroring.mirrors import (
    AddMirror,
    BeginRound,
    ChangeMirror,
    CommitRound,
    EndMirror,
    Handover,
    MirrorAccess,
    MirrorRecord,
    MirrorRound,
    MirrorSource,
    RecordMirrorContact,
    ReportMirror,
    SharedObject,
    SourceState,
    StageChanges,
    SweepMirror,
)
from sos.catalog.schema.model import BucketSetting, Quota, Versioning
from sos.catalog.schema.security.identity_tables import (
    DELETED_HOLDERS,
    DeletedHolders,
    holder_digest,
)
from sos.catalog.schema.snapshots.bucket_tasks import AdvanceTask
from sos.catalog.schema.snapshots.history import TrimHistory
from sos.mirror.source_state import state_of
from sos.s3.access.policy.parser import with_bindings
from sos.service.ingest.messages import encode
from sos.service.mirror.messages import Description, FailoverFacts, Round, SourceRights
from tests.support.samples.catalog import CHECKSUM, MD5, PLAIN, ROOT
from tests.support.samples.uploads import NOW

SOURCE = MirrorSource(
    url="http://127.0.0.1:1", access_key="key", secret=WrappedKey(key_id="", ciphertext=b"secret")
)
ADOPT = AddMirror(bucket="bucket", source=SOURCE, now_ms=NOW, adopts=True)
PROMOTE = EndMirror(bucket="bucket", promotes=True)
ARN = "arn:aws:iam::123456789012:user/alice"
ROW = {"Principal": {"AWS": ARN}, "Action": "s3:*", "Resource": "arn:aws:s3:::bucket/*"}
TEXT = json.dumps({"Statement": [ROW | {"Effect": each} for each in ("Deny", "Allow")]}).encode()
POLICY = (BucketSetting.POLICY.value, with_bindings(TEXT, {ARN: "id"}))


def identity(number):
    return number.to_bytes(16, "big")


def shared(key, number, **more):
    fields = {"modified_ms": 7, "etag": MD5.hex(), "headers": PLAIN} | more
    return SharedObject(key=key, identity=identity(number), **fields)


def imported(bucket, key, number, body, **more):
    fields = {"whole": WholeContent(body=body, md5=MD5, checksum=CHECKSUM)} | more
    return ImportVersion(
        bucket=bucket,
        key=key,
        origin=identity(number),
        follows=None,
        is_null=True,
        modified_ms=7,
        now_ms=NOW,
        etag=MD5.hex(),
        headers=PLAIN,
        **fields,
    )


class Target:
    """Proposes what the leader would for the mirror "bucket". A body's size is its identity."""

    def __init__(self, catalog):
        self.catalog, self.do = catalog, catalog.do
        self.now_ms = NOW

    @property
    def record(self):
        with self.catalog.store.view() as view:
            return view.get(MIRRORS, "bucket")

    def beginning(self, **more):
        record = self.record
        follows = record.base and record.base.position
        fields = {"lineage": b"first", "position": (follows or 0) + 1, "time_ms": self.now_ms}
        state = SourceState(**fields | more)
        return BeginRound(bucket="bucket", mirror_id=record.mirror_id, follows=follows, state=state)

    def begin(self, **more):
        self.round_id = self.do(self.beginning(**more)).task_id
        self.staging = self.record.staging

    def store(self, key, size, **more):
        return self.do(imported(self.staging, key, size, self.catalog.body(size), **more))

    def stage(self, *objects, **more):
        return self.do(
            StageChanges(bucket="bucket", round_id=self.round_id, shared=objects, **more)
        )

    def commit(self):
        return self.do(CommitRound(bucket="bucket", round_id=self.round_id, now_ms=self.now_ms))

    def advance(self):
        return self.do(AdvanceTask(target="bucket", now_ms=self.now_ms)).existed

    def finish(self):
        self.commit()
        while self.advance():
            pass

    def copy(self, objects, **more):
        self.begin(**more)
        for key, size in objects.items():
            self.store(key, size)
        self.finish()

    def clean_up(self):
        while self.do(SweepMirror(now_ms=self.now_ms)).existed:
            pass
        with self.catalog.store.view() as view:
            owners = list(histories(view))
        for owner in owners:
            while self.do(TrimHistory(bucket_id=owner.bucket_id, now_ms=self.now_ms)).existed:
                pass


_STATE = SourceState(
    lineage=b"first", position=3, time_ms=4, seen_ms=5, settings=((BucketSetting.CORS, b"rules"),)
)
_HANDOVER = Handover(
    basis=b"basis",
    settings=((BucketSetting.CORS, b"rules"), (BucketSetting.ACL, None)),
    versioning=Versioning.ENABLED,
    quota=Quota(size_bytes=9),
    pauses_lifecycle=True,
)
MIRROR_COMMANDS = {
    "raise_level_14": RaiseLevel(level=14),
    "raise_level_15": RaiseLevel(level=15),
    "add_mirror": ADOPT,
    "change_mirror": ChangeMirror(bucket="bucket", source=SOURCE, is_paused=True),
    "end_mirror": PROMOTE,
    "add_guarded_mirror": replace(ADOPT, access=MirrorAccess.SOURCE),
    "change_mirror_access": ChangeMirror(bucket="bucket", access=MirrorAccess.OWN),
    "hand_over_mirror": replace(PROMOTE, handover=_HANDOVER, now_ms=5),
    "hand_over_website": replace(
        PROMOTE, handover=replace(_HANDOVER, settings=((BucketSetting.WEBSITE, b"site"),))
    ),
    "hand_over_slash": replace(
        PROMOTE, handover=replace(_HANDOVER, settings=((BucketSetting.LEADING_SLASH, b"Drop"),))
    ),
    "hand_over_denies": replace(PROMOTE, handover=replace(_HANDOVER, inherited_denies=(b"d",))),
    "report_mirror": ReportMirror(bucket="bucket", mirror_id=2, base=_STATE, finding="code"),
    "record_mirror_contact": RecordMirrorContact(bucket="bucket", mirror_id=2, contact_ms=5),
    "begin_round": BeginRound(bucket="bucket", mirror_id=2, follows=1, state=_STATE),
    "stage_changes": StageChanges(
        bucket="bucket", round_id=9, deleted=("a",), shared=(shared("b", 1),), cursor=b"b"
    ),
    "commit_round": CommitRound(bucket="bucket", round_id=9, now_ms=5),
    "sweep_mirror": SweepMirror(now_ms=5),
}
_ROUND = MirrorRound(round_id=9, state=_STATE, is_full=True, cursor=b"b")
_RECORD = MirrorRecord(bucket="bucket", mirror_id=2, source=SOURCE, created_ms=1, round=_ROUND)
_GUARDED = replace(_RECORD, access=MirrorAccess.SOURCE, former_access=((BucketSetting.ACL, b"a"),))
_HELD = HeldBody(2, identity(1), "key")
MIRROR_ROWS = {
    "mirror": (MIRRORS, "bucket", _RECORD),
    "guarded_mirror": (MIRRORS, "bucket", _GUARDED),
    "contacted_mirror": (MIRRORS, "bucket", replace(_RECORD, contact_ms=5, resumed_revision=3)),
    "inherited_denies": (INHERITED_DENIES, "bucket", InheritedDenies((b"d",))),
    "deleted_holders": (DELETED_HOLDERS, "", DeletedHolders((holder_digest("user Alice"),))),
    "mirror_body": (HELD_BODIES, _HELD, _HELD),
    "mirror_leftover": (LEFTOVERS, 9, Leftover(9, _RECORD.staging)),
}
# The rights that a source of 0.8.0 sends lack some actions.
FEW_ACTIONS = SourceRights(actions=("s3:getobject",), holders=(), revoked=(), is_complete=True)


def packed(**fields):
    usual = {"bucket": "bucket", "settings": (POLICY,), "failover": encode(FailoverFacts())}
    return BucketProtection(**usual | fields).pack()


def receive(target, protection):
    offer = Round(
        lineage="first",
        snapshot=1,
        time_ms=1,
        changes=None,
        versioning=Versioning.NEVER,
        settings=(),
        revision="r",
        description=protection and Description(protection=protection, users=(), omitted=("new",)),
    )
    return state_of(offer, target.record, now_ms=1)


def copy_object(source_bucket, bucket):
    return CopyObject(
        access_key=ROOT,
        source_bucket=source_bucket,
        source_key="a",
        bucket=bucket,
        key="z",
        modified_ms=NOW,
        headers=None,
        checksum=None,
    )

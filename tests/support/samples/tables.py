"""Sample rows of the tables for cluster settings, feeds, placement and identities.

Neighbouring fields have different values, so that the golden bytes also pin their order.
"""

from copy import replace

from sos.base.crypto.key_wrapping import WrappedKey
from sos.catalog.schema import backups, tables
from sos.catalog.schema.buckets.lifecycle_progress import LifecycleProgress
from sos.catalog.schema.feed import change_tables, changes, webhooks
from sos.catalog.schema.model import StoredHeaders
from sos.catalog.schema.numbering import Numbering
from sos.catalog.schema.replicas import drop_tables, erasure, erasure_tables, holder_sets, placement
from sos.catalog.schema.security import identities, identity_tables
from sos.catalog.schema.security.aws_mode import AwsMode
from sos.catalog.schema.security.encryption_default import ClusterEncryption
from sos.catalog.schema.security.identities import SessionEnding
from sos.catalog.schema.security.master_keys import MasterKeyState
from sos.catalog.schema.security.node_tls import NodeTlsRecord, RotationPhase
from sos.catalog.schema.trusted_time import ClockJump, TrustedTime, WrongDates
from sos.shared.redundancy import Scheme
from tests.support.samples.catalog import NODES, blob_id
from tests.support.samples.identities import (
    KEY,
    NEW_PROVIDER,
    POLICY,
    PROVIDER,
    PROVIDER_WITH_OPTIONS,
    SEAL,
    SEAL_AFTER_UNMAPPING,
    USER,
)

_POSITION = changes.EventPosition(9 << 16, 2)
_EVENT = changes.Event(
    cause=changes.Cause.COPY,
    key="key",
    version=1,
    etag="e",
    size_bytes=2,
    time_ms=3,
    is_marker=False,
    is_permanent=True,
    current=changes.CurrentVersion(4, "c", 5),
    access_key="KEY",
    in_transaction=False,
)
_WEBHOOK = webhooks.WebhookRecord(
    name="hook", origin="http://host", created_ms=5, target=WrappedKey("id", b"sealed")
)
_DELIVERY = webhooks.Delivery(
    webhook="hook", position=_POSITION, error="down", failing_since_ms=1, gaps=2, last_gap_ms=3
)
_SKIPPED = replace(_DELIVERY, webhook="other", skipped=4, last_skip_ms=5)
_PLACEMENT = placement.PlacementPolicy(
    replicas=2,
    away_s=600,
    revision=3,
    nodes=(placement.NodePlacement(name="a", zone="z", weight=4, is_out=True),),
)
_HOLDERS = holder_sets.HolderSet(holders=tuple(NODES), blob_count=1, size_bytes=2)
_LABELS = {"path": "/p/", "description": "text", "tags": (("team", "web"),)}

TABLE_ROWS = {
    "manifest_references": (tables.MANIFEST_REFERENCES, b"u" * 16, tables.ManifestReferences(2)),
    "backups": (
        tables.BACKUPS,
        None,
        backups.BackupState(
            holds=(backups.GcHold(hold=b"h" * 16, index=1, lease_s=2, renewals=3),),
            last=backups.CompletedBackup(finished_ms=4, index=5, size_bytes=6),
        ),
    ),
    "aws_mode": (tables.AWS_MODE, None, AwsMode(since_index=5)),
    "numbering": (tables.NUMBERING, None, Numbering(skipped=1 << 40, lead=7)),
    "trusted_time": (
        tables.TRUSTED_TIME,
        None,
        TrustedTime(
            trusted_ms=9,
            revision=2,
            jumps=(ClockJump(8, -7, 6),),
            accepted=ClockJump(1, 2),
            unconfirmed_since_ms=3,
            wrong_dates=(WrongDates(1, 2, 3, 4),),
        ),
    ),
    "conversion": (tables.CONVERSIONS, "bucket", tables.Conversion(index=5)),
    "lifecycle_scan": (
        tables.LIFECYCLE_SCANS,
        "bucket",
        LifecycleProgress(rules_digest=b"d", day=5, after_key="k"),
    ),
    "lifecycle_pause": (
        tables.LIFECYCLE_PAUSES,
        "bucket",
        backups.LifecyclePause(reason=backups.PauseReason.RESTORE, since_ms=5),
    ),
    "cluster_encryption": (tables.CLUSTER_ENCRYPTION, None, ClusterEncryption(since_index=5)),
    "master_keys": (
        tables.MASTER_KEYS,
        None,
        MasterKeyState(
            current="c",
            previous=("p",),
            retired=("r",),
            position=b"at",
            is_dirty=True,
            step=1,
            rows_scanned=3,
            rows_rewrapped=2,
        ),
    ),
    "node_tls": (tables.NODE_TLS, None, NodeTlsRecord(rotation=5, phase=RotationPhase.USE)),
    "feed": (change_tables.FEEDS, 2, changes.FeedRange(bucket="bucket", floor=_POSITION)),
    "event": (change_tables.EVENTS, (2, _POSITION), _EVENT),
    "event_2": (
        change_tables.EVENTS,
        (2, _POSITION),
        replace(_EVENT, headers=StoredHeaders(content_type="a/b", user=(("c", "d"),))),
    ),
    "webhook": (tables.WEBHOOKS, "hook", _WEBHOOK),
    "webhook_2": (tables.WEBHOOKS, "hook", replace(_WEBHOOK, has_auth_token=True)),
    "webhook_names": (tables.WEBHOOK_NAMES, None, webhooks.WebhookNames(names=("hook",))),
    "deliveries": (
        tables.DELIVERIES,
        "bucket",
        webhooks.BucketDeliveries(bucket="bucket", deliveries=(_DELIVERY, _SKIPPED)),
    ),
    "deliveries_with_periods": (
        tables.DELIVERIES,
        "bucket",
        webhooks.BucketDeliveries(
            bucket="bucket",
            deliveries=(_DELIVERY,),
            former=(
                webhooks.Period(
                    end=_DELIVERY.position, rules=b"rules", bucket_id=7, owner="owner", keep_s=60
                ),
            ),
        ),
    ),
    "placement": (tables.PLACEMENT, None, _PLACEMENT),
    "placement_2": (
        tables.PLACEMENT,
        None,
        replace(_PLACEMENT, erasure=Scheme(2, 1), erasure_after_s=7, may_have_fragments=True),
    ),
    "placement_3": (tables.PLACEMENT, None, replace(_PLACEMENT, is_age_explicit=True)),
    "retirement": (
        tables.RETIREMENTS,
        "n1@0000000000000001",
        placement.RetirementRecord(node="n1@0000000000000001"),
    ),
    "rebalance_pass": (
        tables.REBALANCE_PASS,
        None,
        placement.RebalancePass(
            revision=1,
            joined_index=2,
            after=blob_id(1),
            blobs_done=3,
            bytes_moved=4,
            has_skipped=True,
        ),
    ),
    "dropped": (drop_tables.DROPPED, (NODES[0], blob_id(1)), drop_tables.Dropped(index=5)),
    "drop_progress": (
        drop_tables.DROP_PROGRESS,
        NODES[0],
        drop_tables.DropProgress(round=1, cleared_through=2),
    ),
    "holder_index": (
        holder_sets.HOLDER_INDEX,
        None,
        holder_sets.HolderIndexState(is_partial=True, since_index=2, position=b"at"),
    ),
    "holder_set": (holder_sets.HOLDER_SETS, NODES, _HOLDERS),
    "holder_set_2": (holder_sets.HOLDER_SETS, NODES, replace(_HOLDERS, scheme=Scheme(2, 1))),
    "encodable": (
        erasure_tables.ENCODABLE,
        None,
        erasure_tables.Encodable(blob_count=1, size_bytes=3, position=b"at", min_bytes=2),
    ),
    "age_marks": (
        erasure_tables.AGE_MARKS,
        None,
        erasure.AgeMarks(marks=(erasure.AgeMark(time_ms=1, index=2),)),
    ),
    "exempt_bucket": (erasure_tables.EXEMPT_BUCKETS, "bucket", erasure_tables.Exemption(index=5)),
    "identity_state": (identity_tables.IDENTITY_STATE, None, identities.IdentityState(epoch=5)),
    "identity": (
        identity_tables.IDENTITIES,
        USER.unique_id,
        replace(USER, **_LABELS, trust_policy="{}", revision=2),
    ),
    "policy": (
        identity_tables.POLICIES,
        POLICY.unique_id,
        replace(
            POLICY,
            **_LABELS,
            versions=(identities.PolicyVersion(number=2, document="{}", created_ms=4),),
            default_version=2,
            last_version=3,
        ),
    ),
    "oidc_provider": (
        identity_tables.PROVIDERS,
        PROVIDER.unique_id,
        replace(PROVIDER, thumbprints=("t",), ca_certificate="ca"),
    ),
    "oidc_provider_options": (identity_tables.PROVIDERS, PROVIDER.unique_id, PROVIDER_WITH_OPTIONS),
    "oidc_provider_new": (identity_tables.PROVIDERS, PROVIDER.unique_id, NEW_PROVIDER),
    "token_seal": (identity_tables.TOKEN_SEALS, SEAL.unique_id, replace(SEAL, created_ms=2)),
    "token_seal_endings": (
        identity_tables.TOKEN_SEALS,
        SEAL.unique_id,
        replace(SEAL, endings=(SessionEnding("id-provider", "ann", 3),)),
    ),
    "token_seal_former_grants": (identity_tables.TOKEN_SEALS, SEAL.unique_id, SEAL_AFTER_UNMAPPING),
    "managed_key": (
        identity_tables.ACCESS_KEYS,
        KEY.access_key,
        replace(KEY, incarnation=2, active=False, policy="{}", description="text"),
    ),
    "identity_index": (
        identity_tables.IDENTITY_INDEX,
        min(identity_tables.index_keys(USER)),
        identities.IndexEntry(target=USER.unique_id),
    ),
}

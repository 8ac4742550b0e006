"""Builds the formation record from the seed nodes' configurations, and detects mismatches. Pure."""

import base64
import hashlib
import hmac
from collections.abc import Mapping
from copy import replace

from msgspec import Struct

from sos.base.crypto.key_wrapping import KeyWrapper, MasterKeyUnavailable
from sos.base.errors import StartRefused
from sos.base.features import LEVEL
from sos.base.names.kms_key import MASTER_KEY_SETTING
from sos.base.timing.clock import IdSource
from sos.catalog.schema.model import AccessKeyId, FormationRecord, Member, NodeId
from sos.cluster.bootstrap.formation_messages import FormationReport
from sos.cluster.bootstrap.formation_rules import Phase
from sos.config.parsers import Seed


class FormationConfig(Struct, frozen=True, kw_only=True):
    """The configuration with which a node forms or joins a cluster.

    The root keys are None unless they are configured. ``join`` lists addresses of an existing
    cluster; an empty node with ``join`` and no seeds never forms a cluster. ``alone_s`` is how long
    the first seed listens for former peers before it forms a cluster.
    """

    name: str
    seeds: tuple[Seed, ...]
    blob_address: str
    s3_address: str
    region: str
    root_access_key: str | None
    root_secret_key: str | None
    join: tuple[str, ...] = ()
    alone_s: float = 0.0
    master_keys: KeyWrapper | None = None
    # The path and cluster id of each blob disk that is already in use although the data directory
    # is new. Such a node only joins that cluster, and never forms one.
    marked_disks: tuple[tuple[str, bytes], ...] = ()
    # The cluster's root keys may have been replaced by keys that the operator chose. The formation
    # record cannot confirm such keys, so a mismatch is no error.
    may_change_root: bool = False

    @property
    def master_key_ids(self) -> tuple[str, ...]:
        return () if self.master_keys is None else self.master_keys.key_ids()

    @property
    def only_joins(self) -> bool:
        return bool(self.join) and not self.seeds

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(seed.name for seed in self.seeds)

    @property
    def seed_texts(self) -> tuple[str, ...]:
        return tuple(f"{seed.name}={seed.address}" for seed in self.seeds)

    @property
    def root_keys(self) -> bytes | None:
        """A digest of the configured root keys, for comparison with peers."""
        if not self.root_access_key or not self.root_secret_key:
            return None
        return _root_keys_digest(self.root_access_key, self.root_secret_key)


def _root_keys_digest(access_key: str, secret_key: str) -> bytes:
    return hashlib.sha256(f"{access_key}\0{secret_key}".encode()).digest()


def member_nodes(record: FormationRecord) -> tuple[str, ...]:
    """Return the node ids in ``record``, in the order of the seed list."""
    return tuple(member.node for member in record.members)


def check_seeds(founder: FormationConfig) -> None:
    """Reject an invalid seed list. This repeats the configuration's check for all other callers."""
    if founder.only_joins:
        return
    addresses = {str(seed.address) for seed in founder.seeds}
    if founder.name not in founder.names:
        raise StartRefused(f"the seed list does not name this node, {founder.name!r}")
    if len(set(founder.names)) < len(founder.seeds) or len(addresses) < len(founder.seeds):
        raise StartRefused("the seed list has a name or an address twice")


def make_record(
    founder: FormationConfig,
    reports: Mapping[str, FormationReport],
    *,
    ids: IdSource,
    created_ms: int,
) -> FormationRecord:
    """Build the record to propose. ``reports`` covers every seed, including this node."""
    random = ids.random_bytes
    members = []
    for seed in founder.seeds:
        report = reports[seed.name]
        members.append(
            Member(
                node=NodeId(report.state.node),
                address=str(seed.address),
                blob_address=report.blob_address,
                s3_address=report.s3_address,
            )
        )
    access_key = founder.root_access_key
    secret_key = founder.root_secret_key
    if not access_key or not secret_key:
        access_key = "SOS" + random(8).hex().upper()
        secret_key = base64.urlsafe_b64encode(random(30)).decode()
    record = FormationRecord(
        cluster_id=random(16),
        members=tuple(members),
        root_access_key=AccessKeyId(access_key),
        root_secret_key=secret_key,
        token_secret=random(32),
        owner_id=random(32).hex(),
        region=founder.region,
        created_ms=created_ms,
        level=LEVEL,
    )
    if founder.master_keys is None or not (key_ids := founder.master_key_ids):
        return record
    sealed = founder.master_keys.wrap(key_ids[-1], secret_key.encode())
    return replace(record, root_secret_key="", sealed_root_secret=sealed)


def _first_root_secret(record: FormationRecord, master_keys: KeyWrapper | None) -> str | None:
    """Return the root secret in ``record``, or None if this node lacks its master key."""
    if record.sealed_root_secret is None:
        return record.root_secret_key
    if master_keys is None:
        return None
    try:
        return master_keys.unwrap(record.sealed_root_secret).decode()
    except MasterKeyUnavailable:
        return None


def master_key_mismatch(founder: FormationConfig, record: FormationRecord) -> str | None:
    """Return the reason why this node's master key does not fit a proposed record, or None."""
    sealed = record.sealed_root_secret
    key_ids = founder.master_key_ids
    creator = founder.names[0]
    if (sealed is None and not key_ids) or (sealed is not None and sealed.key_id in key_ids):
        return None
    theirs = "no master key" if sealed is None else f"master key {sealed.key_id}"
    return (
        f"{creator}, which creates the cluster, has {theirs}, and this node has "
        f"{', '.join(key_ids) or 'none'}: give every node the same {MASTER_KEY_SETTING}"
    )


def agrees(founder: FormationConfig, record: FormationRecord) -> bool:
    """Whether a proposed record matches this node's seed list and root keys."""
    listed = tuple(f"{member.name}={member.address}" for member in record.members)
    secret_key = _first_root_secret(record, founder.master_keys) or ""
    keys = _root_keys_digest(record.root_access_key, secret_key)
    return listed == founder.seed_texts and founder.root_keys in (None, keys)


def rotated_access_key(record: FormationRecord, secret_key: str) -> AccessKeyId:
    """The access key that a rotation gives to a new root secret.

    It is a MAC of the secret under the cluster's token secret. A node can therefore recognize the
    pair from the formation record alone, before its catalog has seen the rotation.
    """
    tag = hmac.digest(record.token_secret, b"root key " + secret_key.encode(), "sha256")
    return AccessKeyId("SOS" + tag[:8].hex().upper())


def is_root_pair_of(
    record: FormationRecord, access_key: str, secret_key: str, master_keys: KeyWrapper | None
) -> bool:
    """Whether this is the current or a former root pair of the cluster.

    The record never changes, so its master key may have been retired and removed. The first pair is
    then recognized by its access key alone.
    """
    first_secret = _first_root_secret(record, master_keys)
    is_first = access_key == record.root_access_key and first_secret in (None, secret_key)
    return is_first or access_key == rotated_access_key(record, secret_key)


def config_mismatch(founder: FormationConfig, record: FormationRecord) -> str | None:
    """Return the reason why this node's configuration prevents it from joining, or None."""
    access_key = founder.root_access_key
    secret_key = founder.root_secret_key
    for path, cluster_id in founder.marked_disks:
        if cluster_id != record.cluster_id:
            return (
                f"--blob-dir {path!r} holds blobs of another cluster than the one that this node "
                "joins: check the mounts, --seeds and --join, or name another directory"
            )
    if record.sealed_root_secret is not None and not founder.master_key_ids:
        return (
            "the cluster that this node joins has a master key: give this node the same "
            f"{MASTER_KEY_SETTING} as the other nodes"
        )
    keys = founder.master_keys
    is_other_root = (
        access_key and secret_key and not is_root_pair_of(record, access_key, secret_key, keys)
    )
    if is_other_root and not founder.may_change_root:
        return (
            "the root keys of this node are not those of the cluster that it joins: unset "
            "SOS_ROOT_ACCESS_KEY and SOS_ROOT_SECRET_KEY (the cluster keeps its keys)"
        )
    if founder.region != record.region:
        return (
            f"--region {founder.region}: the cluster that this node joins has region "
            f"{record.region}: start it with --region {record.region}"
        )
    return None


def lost_directory_message(founder: FormationConfig, data: str) -> str:
    """Return why a node with marked disks and the new data directory ``data`` forms no cluster."""
    path, cluster_id = founder.marked_disks[0]
    return (
        f"the data directory {data} is empty, but --blob-dir {path!r} belongs to cluster "
        f"{cluster_id.hex()}, so this node forms no new cluster: check that the data directory is "
        "mounted and that its path is right. If it is lost, keep the disks: the node needs a "
        "running member to join (--join), or a backup "
        "(`sos help when-the-data-directory-is-lost`)"
    )


def find_obstacle(
    founder: FormationConfig, name: str, report: FormationReport | None, trouble: str
) -> str | None:
    """Return the reason why a cluster cannot be formed with ``name`` now, or None.

    ``report`` is None while that node is not connected, and ``trouble`` then says why.
    """
    seed = next(seed for seed in founder.seeds if seed.name == name)
    where = f"waiting for {name} at {seed.address}"
    if report is None:
        return f"{where}: {trouble}"
    state = report.state
    if state.phase is Phase.FORMED and state.promise is not None:
        cluster = state.promise.cluster_id.hex()
        return (
            f"{name} at {seed.address} belongs to cluster {cluster}: waiting for its notice to "
            "join it (a damaged node sends none: in that case, start the other members)"
        )
    if report.seeds != founder.seed_texts:
        theirs = ",".join(report.seeds)
        return f"{where}: it has another seed list, {theirs}"
    proposer = founder.names[0]
    if proposer in (name, founder.name) and founder.root_keys != report.root_keys:
        # The cluster gets the proposer's root keys. The other node must have the same, or none.
        non_proposer_keys = report.root_keys if founder.name == proposer else founder.root_keys
        if non_proposer_keys is not None:
            return f"{where}: it has other root keys: give all nodes the same SOS_ROOT_* or none"
    return None

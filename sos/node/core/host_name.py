"""Gives a restored only member the name that a list of hosts derives for it.

The log and the catalog name members, so the node changes its name as a recovery does: it starts a
new epoch whose only survivor has the new name. The identity is written last, so the next start
repeats an interrupted change.
"""

from contextlib import closing
from copy import replace

from sos.base.errors import StartRefused
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock, IdSource
from sos.blob.disks.record import write_marker, write_record
from sos.catalog.rules.view import AddHolder
from sos.catalog.schema.codec import decode_formation
from sos.catalog.schema.model import NodeId
from sos.cluster.bootstrap.identity import DataDirectory, Formed, Identity, read_identity
from sos.cluster.disks.enrolment import load_record, marker_if_readable
from sos.cluster.disks.ownership import Ownership, load_owner
from sos.cluster.recovery.force_recover import open_probed_catalog, survey_directory
from sos.config.model import Config
from sos.host.storage.disk_interface import Disk
from sos.host.storage.io_errors import start_refusal
from sos.raft.epochs import next_epoch
from sos.raft.member_list import MemberList
from sos.raft.messages import encode_members


def take_host_name(config: Config, *, disk: Disk, ids: IdSource, clock: Clock) -> None:
    """Rename the node in the locked directory, if it has another name than its host.

    Only the first host does so, because restores on several hosts would serve as separate clusters.
    Raises: StartRefused, FatalStop.
    """
    path = config.node.data
    name = config.node.name
    if (identity := identity_to_rename(config, disk)) is None:
        return
    mismatch = _mismatch(config, identity)
    survey = survey_directory(disk, path, clock)
    if survey.salvage is not None:
        raise StartRefused(f"{mismatch}, and the directory is damaged: {survey.salvage.damage}")
    if any(listed.nodes != {identity.node} for listed in (survey.members, *survey.counted)):
        raise StartRefused(f"{mismatch}, and its cluster has other members: start it as before")
    renamed = replace(identity, name=name)
    try:
        _rename_blob_disks(disk, path, renamed, ids)
    except OSError as error:
        failure = StartRefused(f"{mismatch}, and its blob disks cannot be written: {error}")
        raise start_refusal(path, error) or failure from error
    directory = DataDirectory(disk, path, renamed)
    _inherit_replicas(directory, identity.node)
    epoch = next_epoch(identity.epoch, {renamed.node})
    member = replace(survey.members.members[0], node=renamed.node)
    members = encode_members(MemberList(members=(member,), epoch=epoch))
    directory.write_recovered(epoch=epoch, members=members)
    log.info("core.renamed", was=identity.name)


def identity_to_rename(config: Config, disk: Disk) -> Identity | None:
    """Return the identity if it must take the host's name. Raises: StartRefused if it may not."""
    identity = _startable_identity(disk, config.node.data)
    if identity is None or identity.name == config.node.name:
        return None
    mismatch = _mismatch(config, identity)
    if not _is_restored(identity):
        raise StartRefused(f"{mismatch}: check the mounts, and give the URLs of its first start")
    if config.node.name != config.hosts[0].name:
        raise StartRefused(
            f"{mismatch}: start a restored directory on the first host, and give the other hosts "
            "new volumes"
        )
    return identity


def _mismatch(config: Config, identity: Identity) -> str:
    node = config.node
    return (
        f"{node.data} belongs to node {identity.name!r}, but the URLs name this host {node.name!r}"
    )


def _startable_identity(disk: Disk, path: str) -> Identity | None:
    """Return the identity, or None if the start will create, rebuild or refuse the directory."""
    try:
        found = read_identity(disk, path)
    except StartRefused:
        return None
    if found is None or found.is_copy or found.identity.left_behind or found.identity.knows_more:
        return None
    return found.identity


def _is_restored(identity: Identity) -> bool:
    """Whether `sos restore` made this node. Only its formation record has no address."""
    if not isinstance(identity.formation, Formed):
        return False
    founder = decode_formation(identity.formation.record).members[0]
    return founder.node == identity.node and not founder.address


def _inherit_replicas(directory: DataDirectory, former: NodeId) -> None:
    """Record the renamed node as a holder of every replica that ``former`` holds.

    Otherwise each blob would count as lost until resync has read it.
    """
    after = b""
    with closing(open_probed_catalog(directory)) as store:
        while True:
            with store.view() as view:
                page = view.blobs(after)
            if not page:
                return
            after = page[-1].blob
            # Fragments have their own reports, which the first inventory comparison makes.
            replicas = (record for record in page if not (record.scheme or record.parent))
            held = tuple(record.blob for record in replicas if former in record.holders)
            store.add_holder_offline(AddHolder(directory.identity.node, held))


def _rename_blob_disks(disk: Disk, path: str, renamed: Identity, ids: IdSource) -> None:
    """Check all disks, and then write the new name. Raises: StartRefused, OSError, FatalStop."""
    if (record := load_record(path)) is None:
        return
    owner = load_owner(disk, path, record, incarnation=renamed.incarnation, ids=ids)
    markers = {}
    for known in (known for known in record.disks if known.use.is_read):
        marker = marker_if_readable(known.path)
        if (
            marker is None
            or (marker.cluster, marker.disk_id) != (record.cluster, known.disk_id)
            or (marker.owner and owner.ownership_of(marker) is not Ownership.OWNED)
        ):
            raise StartRefused(
                f"{path} cannot take the name {renamed.name!r} without its blob disk: mount that "
                f"at {known.path}, or start the node alone once, with a --blob-dir for each disk"
            )
        markers[known.path] = replace(marker, node=renamed.name)
    for blob_dir, marker in markers.items():
        write_marker(blob_dir, marker)
    write_record(path, replace(record, node=renamed.name))

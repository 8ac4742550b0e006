"""The contents of the identity file, stored as a line of JSON and a line with its CRC."""

import base64
from typing import Final

from msgspec import Struct

from sos.base.features import LEVEL, check_version
from sos.catalog.schema.codec import has_formation_level
from sos.catalog.schema.model import NodeId
from sos.host.storage.atomic_file import decode_document, encode_document
from sos.host.storage.disk_interface import FileIdentity

_VERSION: Final = 1
# Written with ``recovered`` or ``returned``, which an older release must not ignore.
_VERSION_RECOVERED: Final = 2
# Written with ``left_behind`` or ``knows_more``, for the same reason.
_VERSION_LEFT_BEHIND: Final = 3
# Written with ``allows_checkpoints``. An older release would open a crashed catalog without rolling
# it back.
_VERSION_CHECKPOINTS: Final = 4
# Written with a formation record that names a level. An older release would take it for damage.
_VERSION_FORMATION_LEVEL: Final = 5
_FIRST_BOOT_KEY: Final = f"first_boot_of_level_{LEVEL}"


class PreviousIncarnation(Struct, frozen=True, kw_only=True):
    """What a wiped member was before it got its new incarnation.

    - ``incarnation`` is the old incarnation, or "" if unknown.
    - ``was_formed`` means that it was a member, so it may only rejoin. Otherwise a cluster whose
      members are all corrupt would form again with no data.
    - ``quarantine`` names the directory that holds the old parts.
    - ``cluster_id`` is the cluster whose blobs the node kept, or empty if unknown.
    """

    incarnation: str
    was_formed: bool
    quarantine: str
    why: str
    cluster_id: bytes = b""


class Empty(Struct, frozen=True, kw_only=True):
    """This incarnation has not promised to form a cluster, and belongs to none."""

    returned: PreviousIncarnation | None = None


class Prepared(Struct, frozen=True, kw_only=True):
    """The node promised to form this cluster in this round. ``record`` is the encoded record."""

    round_number: int
    cluster_id: bytes
    record: bytes


class Formed(Struct, frozen=True, kw_only=True):
    """The node permanently belongs to this cluster. The catalog starts from ``record``."""

    cluster_id: bytes
    record: bytes


Formation = Empty | Prepared | Formed


class Identity(Struct, frozen=True, kw_only=True):
    """The contents of the identity file.

    - ``boot`` increases with each start, and ``epoch`` with each `sos recover`.
    - ``recovered`` is the survivor list from `sos recover` as a log entry's payload, or empty.
    - ``left_behind`` is the epoch in which the cluster went on without this node, or 0.
    - ``repaired`` is the last entry that `sos recover` could salvage here, until another survivor
      supplies the later ones. It is 0 if nothing was lost.
    - ``knows_more`` means that the node has acknowledged entries that a majority lost.
    - ``allows_checkpoints`` means that the catalog may have a checkpoint record.
    - ``first_boot`` is the boot since which only releases of this feature level have started here,
      or 0. Every other release drops the field when it increments ``boot``.
    """

    name: str
    incarnation: str
    boot: int
    epoch: int
    formation: Formation
    recovered: bytes = b""
    left_behind: int = 0
    repaired: int = 0
    knows_more: bool = False
    allows_checkpoints: bool = False
    first_boot: int = 0

    @property
    def node(self) -> NodeId:
        return NodeId(f"{self.name}@{self.incarnation}")


def encode_identity(identity: Identity, own: FileIdentity) -> bytes:
    document: dict[str, str | int] = {
        "version": _VERSION,
        "name": identity.name,
        "incarnation": identity.incarnation,
        "boot": identity.boot,
        "epoch": identity.epoch,
        "inode": own.inode,
        "birth_ns": own.birth_ns,
        "state": "empty",
    }
    if own.location:
        document["location"] = own.location
    formation = identity.formation
    if identity.recovered:
        document["version"] = _VERSION_RECOVERED
        document["recovered"] = base64.b64encode(identity.recovered).decode()
    if isinstance(formation, Empty):
        returned = formation.returned
        if returned is not None:
            document["version"] = _VERSION_RECOVERED
            document["returned"] = returned.incarnation
            document["returned_formed"] = int(returned.was_formed)
            document["quarantine"] = returned.quarantine
            document["why"] = returned.why
            if returned.cluster_id:
                document["returned_cluster"] = returned.cluster_id.hex()
    else:
        document["state"] = "formed"
        document["cluster_id"] = formation.cluster_id.hex()
        document["record"] = base64.b64encode(formation.record).decode()
    if isinstance(formation, Prepared):
        document["state"] = "prepared"
        document["round"] = formation.round_number
    if identity.left_behind:
        document["version"] = _VERSION_LEFT_BEHIND
        document["left_behind"] = identity.left_behind
    if identity.knows_more:
        document["version"] = _VERSION_LEFT_BEHIND
        document["knows_more"] = 1
    if identity.repaired:
        document["repaired"] = identity.repaired
    if identity.first_boot:
        document[_FIRST_BOOT_KEY] = identity.first_boot
    if identity.allows_checkpoints:
        document["version"] = _VERSION_CHECKPOINTS
    if not isinstance(formation, Empty) and has_formation_level(formation.record):
        document["version"] = _VERSION_FORMATION_LEVEL
        document["checkpoints"] = int(identity.allows_checkpoints)
    return encode_document(document)


def parse_identity(data: bytes) -> tuple[Identity, FileIdentity] | None:
    """Return the identity and the inode that it was written to, or None if the bytes are corrupt.

    The file's version covers the whole directory, including the files that have no version of their
    own. Raises: NewerFormat.
    """
    document = decode_document(data)
    if document is None:
        return None
    check_version("the data directory", document["version"], _VERSION_FORMATION_LEVEL)
    formation: Formation = Empty()
    if document["state"] == "empty" and "returned" in document:
        formation = Empty(
            returned=PreviousIncarnation(
                incarnation=document["returned"],
                was_formed=bool(document["returned_formed"]),
                quarantine=document["quarantine"],
                why=document["why"],
                cluster_id=bytes.fromhex(document.get("returned_cluster", "")),
            )
        )
    if document["state"] != "empty":
        cluster_id = bytes.fromhex(document["cluster_id"])
        record = base64.b64decode(document["record"])
        formation = Formed(cluster_id=cluster_id, record=record)
        if document["state"] == "prepared":
            formation = Prepared(
                round_number=document["round"], cluster_id=cluster_id, record=record
            )
    identity = Identity(
        name=document["name"],
        incarnation=document["incarnation"],
        boot=document["boot"],
        epoch=document["epoch"],
        formation=formation,
        recovered=base64.b64decode(document.get("recovered", "")),
        left_behind=document.get("left_behind", 0),
        repaired=document.get("repaired", 0),
        knows_more=bool(document.get("knows_more", 0)),
        first_boot=document.get(_FIRST_BOOT_KEY, 0),
        allows_checkpoints=bool(
            document.get("checkpoints", document["version"] == _VERSION_CHECKPOINTS)
        ),
    )
    return identity, FileIdentity(
        inode=document["inode"],
        birth_ns=document["birth_ns"],
        location=document.get("location", ""),
    )

"""Operations that set the default encryption, and rotate the master key and the cluster key."""

from typing import Annotated

from msgspec import Meta, Struct, field

from sos.admin.messages import JsonObject
from sos.admin.operations.codes import Code
from sos.admin.operations.declaration import Audit, Changed, NoArguments, Operation
from sos.admin.operations.resources import Lookup, OnBuckets
from sos.base.names.admin_actions import Admin


class DefaultEncryption(Struct, frozen=True, forbid_unknown_fields=True):
    is_enabled: Annotated[bool, Meta(description="Whether every new object is encrypted.")]


class NewClusterKey(Struct, frozen=True, forbid_unknown_fields=True):
    key: Annotated[str, Meta(description="The new key, sealed with the root secret key.")] = field(
        name="sealed_key"
    )


class EncryptionState(Struct, frozen=True):
    is_enabled: bool


class KeyRotation(Struct, frozen=True):
    state: str
    phase: str
    waiting_for: list[str]


SHOW_DEFAULT_ENCRYPTION = Operation(
    "GET",
    "/encryption",
    body=JsonObject,
    reply=EncryptionState,
    needs=Admin.CLUSTER,
    audit=Audit("encryption.status"),
)
SET_DEFAULT_ENCRYPTION = Operation(
    "POST",
    "/encryption",
    body=DefaultEncryption,
    reply=EncryptionState,
    errors=(Code.CONFLICT,),
    needs=Admin.CLUSTER,
    resource=OnBuckets(Lookup.ALL, ("s3:PutEncryptionConfiguration",)),
    audit=Audit("encryption.set", arguments=("is_enabled",)),
)
ROTATE_MASTER_KEY = Operation(
    "POST",
    "/master-key/rotate",
    body=NoArguments,
    reply=Changed,
    errors=(Code.CONFLICT,),
    audit=Audit("master_key.rotate", result=("changed",)),
)
ROTATE_CLUSTER_KEY = Operation(
    "POST",
    "/cluster/rotate-key",
    body=NewClusterKey,
    reply=KeyRotation,
    errors=(Code.CONFLICT,),
    audit=Audit("cluster.rotate-key", result=("state",), is_polled=True),
)

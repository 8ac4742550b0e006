"""The routes that set the default encryption, and rotate the master key and the cluster key."""

from sos.admin.messages import JsonObject
from sos.admin.operations import encryption as ops
from sos.admin.operations.declaration import Changed, NoArguments
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call
from sos.config.cluster_key import check_new_key


@ROUTES.serves(ops.SHOW_DEFAULT_ENCRYPTION)
async def show_default_encryption(call: Call, _: JsonObject) -> ops.EncryptionState:
    """Return `is_enabled`, which says whether SSE-S3 is the default in every bucket."""
    return ops.EncryptionState(is_enabled=await call.stores.buckets.has_default_encryption())


@ROUTES.serves(ops.SET_DEFAULT_ENCRYPTION)
async def set_default_encryption(call: Call, wanted: ops.DefaultEncryption) -> ops.EncryptionState:
    """Turn the cluster-wide default on or off. A cluster without a master key gives 409."""
    await call.stores.buckets.set_default_encryption(is_enabled=wanted.is_enabled)
    return ops.EncryptionState(is_enabled=wanted.is_enabled)


@ROUTES.serves(ops.ROTATE_MASTER_KEY)
async def rotate_master_key(call: Call, _: NoArguments) -> Changed:
    """Begin to rewrap with this node's newest unused master key.

    `changed` is false if it has none. `master_key` in `/status` shows the progress.
    """
    return Changed(changed=await call.stores.master_key.rotate())


@ROUTES.serves(ops.ROTATE_CLUSTER_KEY)
async def rotate_cluster_key(call: Call, new: ops.NewClusterKey) -> ops.KeyRotation:
    """Begin a rotation of the cluster key, or report its progress.

    Repeat the request while `state` is `working`; the final state is `done`. `phase` is `trust`,
    `use` or `done`, and `waiting_for` names the members that have not completed it. A cluster that
    cannot begin a rotation gives 409.
    """
    key = check_new_key(new.key)
    phase, waiting_for = await call.stores.member.consensus.node_tls.rotate_key(key)
    state = "done" if phase == "done" and not waiting_for else "working"
    return ops.KeyRotation(state=state, phase=phase, waiting_for=waiting_for)

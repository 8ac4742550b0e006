"""The master keys of the cluster and of each member, as `sos status` shows them."""

from sos.base.crypto.key_wrapping import MasterKeyUnavailable
from sos.catalog.schema.model import NodeId
from sos.catalog.schema.security.master_keys import MasterKeyState, with_plain_secret
from sos.cluster.local_member import LocalMember
from sos.status.status_types import MasterKeyStatus, MemberKeys


def member_keys(member: LocalMember) -> list[MemberKeys]:
    """Return the keys in each member's latest report. This node's own keys are read afresh."""
    rows = []
    for row in member.raft.members.members:
        if row.node == member.node:
            keys = member.master_keys.wrapper.key_ids()
            needed = member.master_keys.needed()
        elif (report := member.peers.report(NodeId(row.node))) is not None:
            keys = report.master_keys
            needed = report.master_keys_needed
        else:
            rows.append(MemberKeys(name=row.name))
            continue
        rows.append(MemberKeys(name=row.name, keys=list(keys), needs=list(needed)))
    return rows


def master_key_status(member: LocalMember) -> MasterKeyStatus | None:
    """Return the status, or None if neither the cluster nor any member has a master key."""
    state = member.master_keys.state()
    rows = member_keys(member)
    if state is None:
        return MasterKeyStatus(members=rows) if any(row.keys for row in rows) else None
    return MasterKeyStatus(
        current=state.current,
        previous=list(state.previous),
        retired=list(state.retired),
        removable=_removable(state, rows),
        is_rewrapping=state.position is not None,
        rows_scanned=state.rows_scanned,
        rows_rewrapped=state.rows_rewrapped,
        is_root_secret_in_identity=_is_root_secret_in_identity(member),
        members=rows,
    )


def _is_root_secret_in_identity(member: LocalMember) -> bool:
    """Return whether the formation record holds the current root secret unencrypted.

    The secrets are compared, because provisioning can change either half of the root pair alone.
    """
    with member.store.view() as view:
        root = view.root_key()
    if not root.enabled or member.record.sealed_root_secret is not None:
        return False
    try:
        secret = with_plain_secret(root, member.master_keys.wrapper).secret_key
    except MasterKeyUnavailable:
        return root.access_key == member.record.root_access_key
    return secret == member.record.root_secret_key


def _removable(state: MasterKeyState, rows: list[MemberKeys]) -> list[str]:
    """Return the retired keys that a member still has, and that no member needs for its start."""
    return [
        key_id
        for key_id in state.retired
        if any(key_id in (row.keys or ()) for row in rows)
        and all(row.keys is not None and key_id not in row.needs for row in rows)
    ]

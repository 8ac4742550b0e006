"""`sos master-key`: shows and rotates the master key."""

import json
import time
from typing import Final

import click
import msgspec

from sos.admin.client import AdminUnreachable
from sos.admin.endpoint import AdminEndpoint
from sos.admin.operations.declaration import NoArguments
from sos.admin.operations.encryption import ROTATE_MASTER_KEY
from sos.base.names.kms_key import MASTER_KEY_SETTING
from sos.cli.credentials import data_option
from sos.cli.live_display import LiveLine
from sos.cli.operations.status import fetch
from sos.cli.options import fail
from sos.cli.replies import ask
from sos.cli.target.flags import admin_option
from sos.cli.verbs import Verbs
from sos.status.status_types import ClusterStatus, MasterKeyStatus, parse_status

_POLL_S: Final = 0.2
_UNREACHABLE_S_MAX: Final = 30.0  # This allows for a restart of the node.
_CATCH_UP_S_MAX: Final = 10.0  # How long the members get to apply the end of a rotation.
_NO_KEY: Final = f"this cluster has no master key: start every node with {MASTER_KEY_SETTING}"

_json_option = click.option("--json", "as_json", is_flag=True, help="Print a JSON object.")


@click.group("master-key", cls=Verbs)
def master_key() -> None:
    """Show and rotate the key for encryption at rest."""


@master_key.command()
@admin_option
@data_option
@_json_option
def show(admin: AdminEndpoint, data: str | None, as_json: bool) -> None:
    """Show the ids of the cluster's master keys, and which of them each member has."""
    _show(_status_of(admin), as_json=as_json)


@master_key.command()
@admin_option
@data_option
@_json_option
def rotate(admin: AdminEndpoint, data: str | None, as_json: bool) -> None:
    """Rewrap all data keys and secrets with a new master key, while the cluster serves.

    First append the new key to the key file of every node, and keep the old one. A node with
    --master-key-command runs that command again. No object is rewritten. The rotation continues if
    this command ends: run it again to see the progress.

    A retired key cannot be adopted again.
    """
    # A key command may now omit these, and then this run has served to unload them.
    had_retired = bool(_retired_in_use(_status_of(admin)))
    is_changed = ask(admin, data, ROTATE_MASTER_KEY, NoArguments()).reply.changed
    keys = _status_of(admin)
    if not (is_changed or keys.is_rewrapping or had_retired or _retired_in_use(keys)):
        fail(
            f"the node at {admin} has no new master key: add one to {MASTER_KEY_SETTING} on "
            "every node, after the current key (`openssl rand -hex 32` makes a key)"
        )
    _show(_wait_for_rotation(admin, keys), as_json=as_json)


def _status_of(admin: AdminEndpoint) -> MasterKeyStatus:
    state = parse_status(fetch(admin))
    if not isinstance(state, ClusterStatus):
        raise AdminUnreachable(f"the node at {admin} does not belong to a cluster yet")
    return state.master_key or MasterKeyStatus()


def _wait_for_rotation(admin: AdminEndpoint, keys: MasterKeyStatus) -> MasterKeyStatus:
    """Wait until all rows are rewrapped, and briefly until all members know that."""
    answered_s = rewrapping_s = time.monotonic()
    with LiveLine() as line:
        while keys.is_rewrapping or _retired_in_use(keys) != keys.removable:
            if keys.is_rewrapping:
                rewrapping_s = time.monotonic()
                line.show(keys.describe())
            elif time.monotonic() - rewrapping_s > _CATCH_UP_S_MAX:
                break
            time.sleep(_POLL_S)
            try:
                keys = _status_of(admin)
                answered_s = time.monotonic()
            except AdminUnreachable as error:
                if time.monotonic() - answered_s > _UNREACHABLE_S_MAX:
                    fail(f"{error}; the rotation continues: run this command again at any node")
    return keys


def _retired_in_use(keys: MasterKeyStatus) -> list[str]:
    """Return the retired keys that a reachable member is still configured with."""
    return [key for key in keys.retired if any(key in (row.keys or ()) for row in keys.members)]


def _show(keys: MasterKeyStatus, *, as_json: bool) -> None:
    if as_json:
        click.echo(json.dumps(msgspec.to_builtins(keys), indent=2))
    elif keys.current is None:
        click.echo(keys.describe() if keys.members else _NO_KEY)
    else:
        click.echo("\n".join(_describe(keys)))


def _describe(keys: MasterKeyStatus) -> list[str]:
    lines = [keys.describe()]
    for row in keys.members:
        held = "not reachable" if row.keys is None else ", ".join(row.keys) or "no key"
        lines.append(f"  {row.name}: {held}")
    lines += [f"keep key {key_id} until the rotation has finished" for key_id in keys.previous]
    lines += [
        f"key {key_id} can be removed from every node; keep a copy for the backups that were "
        "made before the rotation finished"
        if key_id in keys.removable
        else f"keep key {key_id} until every member is reachable and has caught up"
        for key_id in _retired_in_use(keys)
    ]
    if keys.is_root_secret_in_identity:
        lines.append(
            "the root secret predates the master key, and stays readable in each data directory: "
            "`sos key rotate-root` replaces it"
        )
    return lines

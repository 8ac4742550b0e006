"""The history of a bucket that `sos bucket create` has just made."""

from typing import Final

from sos.admin.messages import ROOT_ACCOUNT
from sos.base.text.durations import format_duration
from sos.cli.buckets.snapshot_api import command_line, connect
from sos.cli.target.s3_port import s3_settings_beside_admin

HISTORY_DEFAULT_S: Final = 7 * 86_400  # The console's dialog has the same default.


def turn_history_on(bucket: str, keep_s: int) -> None:
    """Send the request of `sos bucket history --keep`. Raises: SosError, CommandFailed."""
    with connect(s3_settings_beside_admin(), bucket) as api:
        api.set_history(keep_s)


def history_advice(bucket: str, account: str, keep_s: int = HISTORY_DEFAULT_S) -> str:
    """Say which command turns history on, in the cluster of the running command."""
    words = ("bucket", "history", bucket, "--keep", format_duration(keep_s))
    if account == ROOT_ACCOUNT:
        return f"`{command_line(*words)}` turns it on"
    return f"`{command_line(*words, flags=())}` turns it on, with a key of the account {account}"

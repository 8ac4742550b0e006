"""`sos bucket drop-leading-slash`: whether `/a` and `a` name one object, as they do in MinIO."""

from contextlib import suppress

import click
import msgspec

from sos.admin.bucket_text import describe_slash
from sos.admin.client import for_terminal
from sos.base.errors import SosError
from sos.cli.buckets.snapshot import Output, on_bucket
from sos.cli.buckets.snapshot_api import SnapshotApi
from sos.cli.confirmation import confirm, yes_option
from sos.cli.options import warn
from sos.cli.verbs import Verbs
from sos.shared.leading_slash import DROP, ROOT, SELECTOR, render_leading_slash
from sos.tools.transfer.s3_replies import S3Refused


class _Status(msgspec.Struct, frozen=True):
    void_grants: list[str]
    is_truncated: bool
    has_identities: bool


@click.group("drop-leading-slash", cls=Verbs)
def drop_leading_slash() -> None:
    """Enable, disable and show MinIO's reading of the key /a as a."""


@drop_leading_slash.command()
@on_bucket
def show(api: SnapshotApi) -> Output:
    """Show whether BUCKET drops the leading slash of keys, and the grants that this voids."""
    if _is_enabled(api) and (status := _status(api)):
        _warn_of_grants(status, "has no effect")
    return _output(api)


@drop_leading_slash.command()
@on_bucket
def enable(api: SnapshotApi) -> Output:
    """Make /a name the key a in BUCKET, and name the grants on /a that this voids."""
    if not _is_enabled(api):
        api.setting("PUT", SELECTOR, render_leading_slash(DROP))
    if (status := _status(api)) is None:
        warn("a grant on keys with a leading slash has no effect now, and the node names none")
    else:
        _warn_of_grants(status, "has no effect now: grant it again without the leading slash")
        if not status.has_identities:
            warn(
                "the grants of identities and keys were not checked: that needs sos:AdminIdentities"
            )
    return _output(api)


@drop_leading_slash.command()
@on_bucket
@yes_option
def disable(api: SnapshotApi) -> Output:
    """Make /a and a different keys in BUCKET."""
    if _is_enabled(api):
        confirm(f"Requests for /a will no longer find the key a in {api.bucket}. Continue?")
        api.setting("DELETE", SELECTOR)
        if status := _status(api):
            _warn_of_grants(status, "is in effect again")
    return _output(api)


def _is_enabled(api: SnapshotApi) -> bool:
    """Return whether the bucket drops leading slashes.

    Call this before the setting's DELETE. It fails on a store other than SOS, which could take that
    request for DeleteBucket.
    """
    try:
        api.setting("GET", SELECTOR).xml(ROOT)
    except S3Refused as error:
        if error.code != "NoSuchLeadingSlashConfiguration":
            raise
        return False
    return True


def _status(api: SnapshotApi) -> _Status | None:
    """Return None if the request fails, as it does for a caller who may not read the policy."""
    with suppress(SosError):
        return msgspec.json.decode(api.setting("GET", f"{SELECTOR}&x-status").body, type=_Status)
    return None


def _warn_of_grants(status: _Status, state: str) -> None:
    for grant in status.void_grants:
        warn(for_terminal(f"the grant on {grant} {state}"))
    if status.is_truncated:
        warn("further grants are not shown")


def _output(api: SnapshotApi) -> Output:
    is_enabled = _is_enabled(api)
    line = f"keys of {api.bucket}: {describe_slash(is_dropped=is_enabled)}"
    return Output({"drops_leading_slash": is_enabled}, [line])

"""`sos bucket drop-leading-slash`: whether `/a` and `a` name one object, as they do in MinIO."""

from __future__ import annotations

import click

from sos.admin.bucket_text import describe_slash
from sos.cli.buckets.snapshot import Output, on_bucket
from sos.cli.buckets.snapshot_api import SnapshotApi
from sos.cli.confirmation import confirm, yes_option
from sos.cli.verbs import Verbs
from sos.s3.documents.leading_slash import DROP, ROOT, SELECTOR, render_leading_slash
from sos.s3.errors import NoSuchLeadingSlashConfiguration
from sos.tools.transfer.s3_replies import S3Refused


@click.group("drop-leading-slash", cls=Verbs)
def drop_leading_slash() -> None:
    """Enable, disable and show MinIO's reading of the key /a as a."""


@drop_leading_slash.command()
@on_bucket
def show(api: SnapshotApi) -> Output:
    """Show whether BUCKET drops the leading slash of keys."""
    return _output(api)


@drop_leading_slash.command()
@on_bucket
def enable(api: SnapshotApi) -> Output:
    """Make /a name the key a in BUCKET."""
    if not _is_enabled(api):
        api.setting("PUT", SELECTOR, render_leading_slash(DROP))
    return _output(api)


@drop_leading_slash.command()
@on_bucket
@yes_option
def disable(api: SnapshotApi) -> Output:
    """Make /a and a different keys in BUCKET."""
    if _is_enabled(api):
        confirm(f"Requests for /a will no longer find the key a in {api.bucket}. Continue?")
        api.setting("DELETE", SELECTOR)
    return _output(api)


def _is_enabled(api: SnapshotApi) -> bool:
    """This fails on another store, which could take the DELETE for that of the bucket."""
    try:
        api.setting("GET", SELECTOR).xml(ROOT)
    except S3Refused as error:
        if error.code != NoSuchLeadingSlashConfiguration.code:
            raise
        return False
    return True


def _output(api: SnapshotApi) -> Output:
    is_enabled = _is_enabled(api)
    line = f"keys of {api.bucket}: {describe_slash(is_dropped=is_enabled)}"
    return Output({"drops_leading_slash": is_enabled}, [line])

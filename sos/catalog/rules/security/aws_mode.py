"""Writes and interprets the record of ``sos.catalog.schema.security.aws_mode``. Pure."""

from copy import replace

from sos.base.names.kms_key import KmsKey
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.view import CatalogView, Decision, PutRow, Rows
from sos.catalog.schema.commands import Position
from sos.catalog.schema.results import Done
from sos.catalog.schema.security.aws_mode import AwsMode, RecordAwsMode
from sos.catalog.schema.tables import AWS_MODE


def has_run_in_aws_mode(rows: Rows) -> bool:
    return rows.get(AWS_MODE, None) is not None


def kms_key_in(rows: Rows, configured: KmsKey) -> KmsKey:
    """Return the node's key, with the mode whose rules apply to this store's objects."""
    if configured.minio_compat and not configured.ignores_aws_mode and has_run_in_aws_mode(rows):
        return replace(configured, minio_compat=False)
    return configured


@rule_for(RecordAwsMode)
def decide_record_aws_mode(
    view: CatalogView, command: RecordAwsMode, position: Position
) -> Decision:
    if has_run_in_aws_mode(view):
        return Decision(Done())
    return Decision(Done(), [PutRow(AWS_MODE, None, AwsMode(since_index=position.index))])

"""Decides when the leader records AWS mode (see ``sos.catalog.schema.security.aws_mode``)."""

import os

from sos.base.features import LEVEL_SAFE_DEFAULTS
from sos.catalog.rules.security.aws_mode import has_run_in_aws_mode
from sos.catalog.schema.security.aws_mode import RecordAwsMode
from sos.catalog.store.catalog_store import CatalogStore
from sos.config.drive_paths import INSIDE_RESTORE
from sos.config.model import Config


class AwsModeRecorder:
    """Puts the record before the first write, so that no object of that mode exists without it."""

    def __init__(self, store: CatalogStore, config: Config) -> None:
        self._store = store
        # The store that a restore runs serves no client, and lacks the operator's settings.
        is_aws_mode = config.s3.compat == "aws" and INSIDE_RESTORE not in os.environ
        self._is_due = is_aws_mode and bool(config.secrets.master_key)

    def command_for_entry(self) -> RecordAwsMode | None:
        """Return the command that must precede the writes in the leader's next entry, if any."""
        if not self._is_due:
            return None
        with self._store.view() as view:
            if view.level() < LEVEL_SAFE_DEFAULTS:
                return None
            self._is_due = not has_run_in_aws_mode(view)
        return RecordAwsMode() if self._is_due else None

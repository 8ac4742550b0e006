"""Makes rollbacks, forks, diffs and trimming take several steps in a bucket with few keys."""

from contextlib import contextmanager
from unittest.mock import patch

from sos.catalog.rules.history import log_blocks, reads, task_steps, trimming
from sos.catalog.store.reading import past_rows


@contextmanager
def small_batches():
    with (
        patch.object(task_steps, "STEP_ROWS_MAX", 2),
        patch.object(trimming, "TRIM_ROWS_MAX", 2),
        patch.object(reads, "SCAN_ROWS_MAX", 3),
        patch.object(log_blocks, "BLOCK_ROWS", 2),
        patch.object(past_rows, "TURN_KEYS", 4),
    ):
        yield

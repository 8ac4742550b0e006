"""Makes rollbacks, forks, diffs and trimming take several steps in a bucket with few keys."""

from contextlib import contextmanager
from unittest.mock import patch

from sos.catalog.rules.history import reads, task_steps, trimming


@contextmanager
def small_batches():
    with (
        patch.object(task_steps, "STEP_ROWS_MAX", 2),
        patch.object(trimming, "TRIM_ROWS_MAX", 2),
        patch.object(reads, "SCAN_ROWS_MAX", 3),
    ):
        yield

"""Moved to ``routing.operations``."""

from sos.s3.routing.operations.common import check_stored as check_stored  # moved

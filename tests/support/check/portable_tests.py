"""The tests that `scripts/check.py` also runs on macOS and Windows.

The others start clusters, inject faults or use Linux's programs, or have not been tried elsewhere.
"""

from collections.abc import Iterable
from copy import replace
from typing import Final

from tests.support.check.selection import Selection, select


def _names(text: str) -> list[str]:
    return [f"tests/{name}" for name in text.split()]


# Folders and files.
PORTABLE: Final = _names("""
    unit/s3 unit/service unit/iam unit/host/test_file_calls.py
    unit/host/test_runtime.py unit/net/test_key_pair.py
    unit/catalog/test_codec.py unit/catalog/test_records.py unit/catalog/test_rules.py
    unit/cluster/test_wire_format.py unit/raft/test_rules.py
    property/test_encrypted_blocks.py property/test_s3_signatures.py
    compat/test_access.py compat/test_boto3.py compat/test_lifecycle.py compat/test_locks.py
    compat/test_multipart.py compat/test_operations.py compat/test_post_form.py
    compat/test_settings.py compat/test_versioning.py
    integration/s3/test_shared_parts.py integration/s3/test_snapshot_api.py
    crash/test_single_process_kill.py
""")
# The files and cases among them that need Linux.
EXCEPT: Final = _names("""
    unit/s3/http/test_connection.py unit/s3/http/test_direct_reads.py
    unit/s3/test_early_requests.py unit/s3/test_xml_loading.py
""")


def restrict(selections: Iterable[Selection]) -> list[Selection]:
    """Return the portable part of ``selections``."""
    exceptions = select(EXCEPT)
    files = {each.file for each in select(PORTABLE)}
    files -= {each.file for each in exceptions if each.is_whole_file}
    cases = {each.file: each.included for each in exceptions}
    return [
        replace(each, excluded=(*each.excluded, *cases.get(each.file, ())))
        for each in selections
        if each.file in files
    ]

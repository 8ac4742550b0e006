"""Counts the blobs that verified directories cannot supply without the other members.

A directory can be intact and still lack most bytes, because of erasure coding or a replica count.
The count runs in a child process, as the other checks of the catalog do.
"""

import json
import os
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from sos.blob.store.layout import blob_paths
from sos.blob.store.verify import Expected, ReplicaState, check_replica
from sos.catalog.schema.model import BlobRecord
from sos.catalog.store import environment
from sos.catalog.store.reading.views import View
from sos.host.process.child import child_command
from sos.tools.checkers.verify.catalog import blob_directories, blob_records
from sos.tools.checkers.verify.directory import NotVerifiable, VerifyReport
from sos.tools.checkers.verify.readonly import ReadOnlyDisk
from sos.tools.checkers.verify.replay import replay_journal


def count_unavailable(reports: Mapping[str, VerifyReport]) -> int | None:
    """Count the blobs that the directories together cannot supply. Raises: NotVerifiable.

    The newest catalog and its journal decide which blobs exist. None means an unknown count.
    """
    facts = {
        path: report.facts for path, report in reports.items() if "applied_index" in report.facts
    }
    if not facts:
        return None
    if len({directory_facts["cluster_id"] for directory_facts in facts.values()}) > 1:
        raise NotVerifiable("these directories belong to different stores: verify each store alone")
    newest = max(facts, key=lambda path: _recency(reports[path]))
    verified = {path: report.node if report.is_clean else "" for path, report in reports.items()}
    command = child_command(__name__, newest, json.dumps(verified))
    done = subprocess.run(command, capture_output=True, check=False)  # noqa: S603 - our own module
    if done.returncode:
        return None
    count = int(done.stdout)
    # The lost entries of a damaged journal may name further blobs, so a count of 0 proves nothing.
    if count == 0 and not _has_intact_journal(reports[newest]):
        return None
    return count


def _recency(report: VerifyReport) -> tuple[int, int, int, bool]:
    """Return a sort key: the recovery epoch, and then Raft's order of logs by term and index."""
    term = report.facts.get("replayed_term", report.facts["applied_term"])
    index = report.facts.get("replayed_index", report.facts["applied_index"])
    return report.epoch, term, index, _has_intact_journal(report)


def _has_intact_journal(report: VerifyReport) -> bool:
    return not any(finding.is_damage and finding.part == "journal" for finding in report.findings)


def _count(catalog: Path, verified: Mapping[str, str]) -> int:
    """Count the unavailable blobs. This runs in the child process.

    ``verified`` maps each directory to its node if the directory verified without damage, and
    otherwise to "". A file that the catalog lists for such a node was already read, so it only has
    to exist. Any other file is read and checked here.
    """
    roots = {
        str(root): node
        for path, node in verified.items()
        for root in blob_directories(Path(path), lambda *_: None)
    }

    def has_file(record: BlobRecord) -> bool:
        expected = Expected(blob_id=record.blob, size_bytes=record.size_bytes, crc64=record.crc64)
        return any(
            node in record.holders
            or check_replica(ReadOnlyDisk(), root, expected).state is ReplicaState.SOUND
            for root, node in roots.items()
            if any(map(os.path.exists, blob_paths(root, record.blob)))
        )

    def is_unavailable(record: BlobRecord) -> bool:
        # An inline body is in the catalog, and a fragment is counted with its parent.
        if record.inline or record.parent is not None:
            return False
        if record.scheme and sum(map(has_file, record.fragment_records())) >= record.scheme.data:
            return False
        return not has_file(record)

    generation = environment.read_pointer(catalog)
    file = environment.generation_directory(catalog, generation) / environment.DATA_FILE
    with environment.checked_copy(file) as copy, View(environment.begin(copy), generation) as view:
        return sum(map(is_unavailable, blob_records(replay_journal(catalog.parent, view))))


if __name__ == "__main__":
    sys.stdout.write(str(_count(Path(sys.argv[1], "catalog"), json.loads(sys.argv[2]))))

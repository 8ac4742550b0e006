"""Checks that a converted store holds intact copies, before a cleanup deletes MinIO's files."""

import asyncio
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from copy import replace
from pathlib import Path
from typing import Final

from sos.admin.client import request_json
from sos.admin.operations.public import STATUS_PATH
from sos.base.concurrency import task_group
from sos.base.errors import SosError, StartRefused
from sos.base.names.bucket_names import is_bucket_name
from sos.base.timing.progress_deadline import ProgressDeadline
from sos.service.ingest.messages import ListedVersion
from sos.status.status_types import parse_status, work_position
from sos.tools.checkers.verify.directory import NotVerifiable, verify_directory
from sos.tools.checkers.verify.findings import Progress
from sos.tools.checkers.verify.supply import count_unavailable
from sos.tools.movers.conversion.findings import Fate
from sos.tools.movers.conversion.manifest import Manifest
from sos.tools.movers.conversion.request import Request, say
from sos.tools.movers.conversion.source import IMPORT_OPTIONS, RunningStore, Source, import_into
from sos.tools.movers.conversion.state import Record
from sos.tools.movers.conversion.survey import Survey
from sos.tools.movers.importer.options import Options
from sos.tools.movers.importer.report import Kind, Report
from sos.tools.transfer.bulk_client import BulkClient
from sos.tools.transfer.ingest_client import IngestClient, UnreadableVersion
from sos.tools.transfer.meter import Meter
from sos.tools.transfer.runner import run_until_signal

assert sys.platform == "linux"

_STALL_S_MAX: Final = 60.0
_READS_MAX: Final = 8
_POLL_S: Final = 0.2
_DEEP_COMPARISON: Final = Options(verify=True, deep=True, minio_policies=True)
_ONLY_COPY: Final = "MinIO's files may be the only copy, so nothing was deleted"


def check_running_store(store: RunningStore, cluster_id: str) -> None:
    """Raise SosError if the store knows of an object that it cannot read.

    A node that has just started has not counted its unreadable blobs yet. This waits for the counts
    as long as the node makes progress. A stall, or a node of another cluster, raises SosError too.
    """
    deadline = ProgressDeadline(time.monotonic(), _STALL_S_MAX)
    position: object = None
    while not deadline.has_expired(time.monotonic(), position):
        status = request_json(store.admin, "GET", STATUS_PATH)
        if status["cluster_id"] != cluster_id:
            raise SosError(f"the node at {store.admin} does not serve these drives")
        counts = status.get("unreachable_blobs"), status.get("damaged_blobs")
        if any(counts):
            raise SosError(f"the store cannot read some objects: see `sos doctor`. {_ONLY_COPY}")
        if status["ready"] and None not in counts:
            return
        position = work_position(parse_status(status))
        time.sleep(_POLL_S)
    raise SosError("the store has not counted its data yet: see `sos status`, and try again")


async def read_copies(store: RunningStore, buckets: Iterable[str], meter: Meter) -> None:
    """Have the store read each imported version. Raises: SosError.

    The status shows only the damage that a read or a scrub has already found.
    """
    async with BulkClient(*store) as bulk:
        ingest = IngestClient(bulk)
        for bucket in filter(is_bucket_name, buckets):
            if (await ingest.find_bucket(bucket)).bucket is None:
                continue
            meter.begin(f"verifying the copies in {bucket}", unit="versions")
            slots = asyncio.Semaphore(_READS_MAX)
            async with task_group() as tasks:
                async for version in ingest.list_versions(bucket):
                    if version.origin is not None and not version.is_marker:
                        await slots.acquire()
                        tasks.create_task(_read_copy(ingest, bucket, version, slots, meter))


async def _read_copy(
    ingest: IngestClient,
    bucket: str,
    version: ListedVersion,
    slots: asyncio.Semaphore,
    meter: Meter,
) -> None:
    """Read one version, and release a slot. Raises: SosError if it is unreadable but listed."""
    try:
        await ingest.sha256(bucket, version)
    except UnreadableVersion as error:
        # A client may have deleted the version since it was listed.
        async for listed in ingest.list_versions(bucket, version.key):
            if listed.key != version.key:
                break
            if listed.origin == version.origin:
                raise SosError(
                    f"the store cannot read some objects, such as {bucket} {version.key!r} "
                    f"({error}): see `sos doctor`. {_ONLY_COPY}"
                ) from error
    else:
        meter.advance(version.size_bytes, 1)
    finally:
        slots.release()


def check_stopped_store(request: Request, stores: Sequence[str]) -> None:
    """Read the whole store as `sos verify` does. Raises: SosError."""
    say("the store is not running, so its files are verified first")
    reports = {}
    with request.progress() as meter:

        def show(progress: Progress) -> None:
            amount = f"{progress.done:,} of {progress.total:,} {progress.unit}"
            meter.begin(f"verifying {path}, {progress.part}: {amount}")

        try:
            for path in stores:
                reports[path] = verify_directory(Path(path), on_progress=show)
        except NotVerifiable as error:
            raise StartRefused(
                f"{error}. If the store runs, run the cleanup beside it, as with `docker exec`"
            ) from error
    has_all_blobs = count_unavailable(reports) == 0  # The count is None if it is unknown.
    if not has_all_blobs or not all(report.is_clean for report in reports.values()):
        raise SosError(
            "the store on these drives is damaged or incomplete: give all its drives, or start it "
            f"and see `sos doctor`. {_ONLY_COPY}"
        )


def compare_with_store(
    request: Request, source: Source, record: Record, store: RunningStore, manifest: Manifest
) -> Iterator[str]:
    """Compare MinIO's volume with the store, and yield the differences in settings and identities.

    Each key whose bytes, tags and locks are equal is added to ``manifest``. A key that differs is
    not yielded, because the cleanup reports it when it keeps the key's files.
    """
    with (
        closing(Survey(request, source, record)) as survey,
        closing(Report(on_equal=survey.checklist.confirm)) as objects,
        closing(Report()) as settings,
        tempfile.TemporaryFile() as file,
    ):
        with request.progress() as meter:
            run_until_signal(survey.read_buckets(meter))
            if survey.buckets:
                whole = source.selection(survey.buckets, has_objects=True)
                run_until_signal(import_into(store, whole, _DEEP_COMPARISON, objects, meter))
            empty = source.selection(survey.buckets, has_objects=False)
            dry_run = replace(IMPORT_OPTIONS, dry_run=True, event_rules=False)
            run_until_signal(import_into(store, empty, dry_run, settings, meter))
        objects.check_finished("the comparison")
        file.writelines(survey.checklist.fingerprints())
        file.flush()
        manifest.include(file)
        # A version that only SOS has was written after the conversion, and is no loss.
        survey.add_problems(
            problem for problem in objects.problems() if problem.kind is not Kind.EXTRA
        )
        survey.add_problems(settings.problems())
        for loss in survey.findings.of(Fate.LOST):
            if loss.problem is None or loss.problem.key is None:
                yield loss.describe()
        for difference in objects.differences:
            if difference.aspect != "public_access_block":  # MinIO's files have no such setting.
                yield f"{difference.bucket}, {difference.aspect}: {difference.message}"
        for kind, counts in settings.identities.items():
            if counts.created:
                yield f"SOS lacks {counts.created:,} of MinIO's {kind.replace('_', ' ')} entries"

"""Decides the ``Fate`` of every file, setting and identity of a volume, before the copy."""

import sys
from collections.abc import Callable, Iterable
from contextlib import closing
from itertools import chain
from pathlib import Path
from typing import Final

from sos.base.errors import SosError
from sos.base.names.bucket_names import check_bucket_name
from sos.base.names.kms_key import DEFAULT_KMS_KEY, KmsKey
from sos.base.text.units import format_bytes, format_count
from sos.config.model import Config
from sos.host.filesystem import lookup
from sos.node.gateway_wiring.s3_settings import s3_settings
from sos.tools.movers.conversion.drive_files import (
    Foreign,
    KeyFiles,
    SystemFile,
    walk_data,
    walk_system,
)
from sos.tools.movers.conversion.findings import Fate, Finding, Findings, Subject
from sos.tools.movers.conversion.manifest import Checklist
from sos.tools.movers.conversion.request import Request
from sos.tools.movers.conversion.review import Digests
from sos.tools.movers.conversion.source import (
    IMPORT_OPTIONS,
    Source,
    effective_settings,
    import_into,
)
from sos.tools.movers.conversion.space import DiskNeed, SpaceEstimate
from sos.tools.movers.conversion.state import Record
from sos.tools.movers.conversion.store_process import scratch_store
from sos.tools.movers.importer.configuration.kms import KmsMapping
from sos.tools.movers.importer.minio.minio_system import effective_documents, server_settings
from sos.tools.movers.importer.report import BucketReport, Kind, Problem, Report
from sos.tools.movers.importer.sources.listing import Unlisted, is_utf8
from sos.tools.movers.importer.sources.local_bucket import LocalBucket
from sos.tools.movers.importer.sources.local_store import unfinished_uploads
from sos.tools.transfer.meter import Meter
from sos.tools.transfer.runner import run_until_signal, yield_to_signals

assert sys.platform == "linux"

STALE: Final = "an outdated or damaged state of a key, which the other drives overrule"


class Survey:
    """One survey. It only reads the volume, and raises SosError, OSError or sqlite3.Error."""

    def __init__(self, request: Request, source: Source, record: Record) -> None:
        self.digests = Digests(source, record)
        self.findings = Findings()
        self.checklist = Checklist()
        self.buckets: list[str] = []  # Without those that are lost as a whole.
        self.version_count = 0
        self.size_bytes = 0
        self.disk_needs: list[DiskNeed] = []
        self._request = request
        self._source = source
        self._settings = effective_settings(request)
        authority = self._settings.authority()
        self.authority = authority.subsystem if authority else ""

    def close(self) -> None:
        self.findings.close()
        self.checklist.close()

    def run(
        self, config: Config, scratch: Path, on_trial: Callable[[Path], None] = lambda _: None
    ) -> None:
        """Survey everything. ``scratch`` names a directory that exists only during this call.

        ``on_trial`` is called with that directory while it holds a running store with MinIO's
        settings and identities, but without objects.
        """
        space = SpaceEstimate(config, len(self._request.stores))
        with self._request.progress() as meter:
            run_until_signal(self.read_buckets(meter, space, s3_settings(config).kms_key))
            self._read_files(meter)
        self.disk_needs = space.disk_needs(self._request.stores)
        self._try_settings(config, scratch, on_trial)

    async def read_buckets(
        self, meter: Meter, space: SpaceEstimate | None = None, kms_key: KmsKey = DEFAULT_KMS_KEY
    ) -> None:
        """Survey the objects, the unfinished uploads and the server's settings."""
        meter.begin("checking MinIO's objects", unit="versions")
        with closing(Report()) as report:
            for name in self.digests.buckets:
                await self._read_bucket(name, BucketReport(report, name), meter, space, kms_key)
            self.add_problems(report.problems())
            self.findings.add_changes(report)
        for message in unfinished_uploads(self._source.drives):
            self.findings.add(Finding(Fate.LOST, Subject.DATA, "", message))
        self._read_server_settings()

    def _read_server_settings(self) -> None:
        """Report on the stored configuration. The start itself reports on the variables."""
        request = self._request
        if carried := request.carried_settings:
            message = (
                "what `mc admin config` has stored for "
                f"{', '.join(f'MINIO_{name}' for name in sorted(carried))} applies as if these "
                "variables were set. A backup lacks the secrets among them, so also add "
                "those to the server's variables"
            )
            self.findings.add(Finding(Fate.CHANGED, Subject.SETTING, "", message))
        for message in server_settings(self._source.files, request.minio_variables, carried):
            self.findings.add(Finding(Fate.LOST, Subject.SETTING, "", message))
        for target, advice in self._settings.stored_protections().items():
            message = (
                f"`mc admin` has configured a security setting in {str(target)!r} that has no "
                f"equivalent in SOS, so losing it weakens security: {advice}"
            )
            self.findings.add_problem(Problem(Kind.SETTING, "", None, None, message))

    def add_problems(self, problems: Iterable[Problem]) -> None:
        for problem in problems:
            self.findings.add_problem(problem)
            if problem.key is not None:
                self.checklist.exclude(problem.bucket, problem.key)

    async def _read_bucket(
        self,
        name: str,
        report: BucketReport,
        meter: Meter,
        space: SpaceEstimate | None,
        kms_key: KmsKey,
    ) -> None:
        bucket = await self._open_bucket(name, report, kms_key)
        count = 0
        size_bytes = 0
        has_ids = False
        async for found in yield_to_signals(self._source.tree.walk(name)):
            meter.advance(count=1)
            self.digests.add(name, found)
            if isinstance(found, Unlisted):
                report.problem(Kind.UNREADABLE, found.message, found.key)
                continue
            self.checklist.expect(name, found)
            if bucket is not None and bucket.can_store(found):
                count += 1
                size_bytes += found.listed.size_bytes
                has_ids |= not found.listed.is_null
                if space is not None:
                    space.add(found.listed.size_bytes, found.part_sizes)
        if bucket is None:
            return
        self.buckets.append(name)
        self.version_count += count
        self.size_bytes += size_bytes
        amount = f"{format_count(count, 'version')}, {format_bytes(size_bytes)}"
        self.findings.add(Finding(Fate.CARRIED, Subject.DATA, name, amount))
        if has_ids:
            self.findings.add(Finding(Fate.CHANGED, Subject.DATA, name, "its versions get new ids"))

    async def _open_bucket(
        self, name: str, report: BucketReport, kms_key: KmsKey
    ) -> LocalBucket | None:
        if all(lookup.is_symlink(drive / name) for drive in self._source.drives):
            return None  # The walk reports the link.
        store = self._source.selection([name], has_objects=True)
        try:
            check_bucket_name(name)
            with closing(Report()) as unused:  # The trial reports on the settings.
                settings, _ = await store.configuration(name, BucketReport(unused, name))
        except ValueError as error:
            cause = f"{error}. In MinIO, move its objects to a bucket with such a name"
        except SosError as error:
            cause = str(error)
        else:
            bucket = store.bucket(name, settings, report, keeps_encryption=True)
            bucket.kms = KmsMapping(kms_key, report)
            return bucket
        report.problem(Kind.BUCKET, f"the whole bucket is left out: {cause}")
        return None

    def _read_files(self, meter: Meter) -> None:
        """Report the files that belong to no surveyed version."""
        meter.begin("checking MinIO's files", unit="entries")
        system_count = 0
        for drive in self._source.drives:
            for item in chain(walk_data(drive), walk_system(drive, set(self.digests.buckets))):
                meter.advance(count=1)
                match item:
                    case SystemFile():
                        system_count += 1
                    case Foreign(path, what):
                        bucket, _, key = path.partition("/")
                        # A link that hides objects is already reported as a lost key.
                        if not (is_utf8(bucket) and self.checklist.knows(bucket, key, ())):
                            self._ignore(drive / path, what)
                    case KeyFiles(bucket, key, path, versions):
                        if not self.checklist.knows(bucket, key, versions):
                            self._ignore(drive / path, STALE)
        message = f"SOS's catalog replaces its {format_count(system_count, 'file')}"
        self.findings.add(Finding(Fate.CHANGED, Subject.FILE, ".minio.sys", message))

    def _ignore(self, path: Path, what: str) -> None:
        self.findings.add(Finding(Fate.IGNORED, Subject.FILE, str(path), what))

    def _try_settings(
        self, config: Config, scratch: Path, on_trial: Callable[[Path], None]
    ) -> None:
        """Import the settings and identities into a scratch store, to find what SOS refuses."""
        settings = self._source.selection(self.buckets, has_objects=False)
        with closing(Report()) as report:
            with scratch_store(scratch, config) as store, self._request.progress() as meter:
                run_until_signal(import_into(store, settings, IMPORT_OPTIONS, report, meter))
                on_trial(scratch)
            report.check_finished("the trial of MinIO's settings")
            self.add_problems(report.problems())
            self.findings.add_changes(report)
            self._list_carried(report)

    def _list_carried(self, report: Report) -> None:
        incomplete = {problem.bucket for problem in report.problems()}
        different = {(found.bucket, found.aspect) for found in report.differences}
        for name in self.buckets:
            found = effective_documents(self._source.files, name)
            given = [*found.documents, *["quota"] * bool(found.quota_bytes)]
            if names := ", ".join(part for part in given if (name, part) not in different):
                message = f"what is not listed as lost of: {names}" if name in incomplete else names
                self.findings.add(Finding(Fate.CARRIED, Subject.SETTING, name, message))
        for noun, name in report.carried_identities:
            self.findings.add(Finding(Fate.CARRIED, Subject.IDENTITY, "", f"{noun} {name!r}"))

"""Copies a surveyed MinIO volume into its store, and records the result on every drive."""

import asyncio
import json
import sys
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from copy import replace
from itertools import islice
from typing import Final

from sos.base import failpoints
from sos.base.errors import FatalStop, StartRefused
from sos.base.text.units import format_bytes, format_count
from sos.config.model import Config
from sos.node.startup.launcher import prepare_directory
from sos.tools.movers.conversion import state
from sos.tools.movers.conversion.findings import Fate, Findings, temporary_files
from sos.tools.movers.conversion.obstacles import conversion_obstacles, unaccepted_losses
from sos.tools.movers.conversion.request import Request, say
from sos.tools.movers.conversion.source import (
    IMPORT_OPTIONS,
    RunningStore,
    Source,
    import_into,
    record_conversion,
)
from sos.tools.movers.conversion.store_process import ready_store
from sos.tools.movers.conversion.survey import Survey
from sos.tools.movers.conversion.watch import MinioWatch
from sos.tools.movers.importer.report import Report
from sos.tools.movers.private_store import PrivateStore
from sos.tools.transfer.runner import arm_failpoints, run_until_signal

assert sys.platform == "linux"

_WATCH_S: Final = 0.5
_IGNORED_SHOWN_MAX: Final = 100


class Conversion:
    """One attempt to convert a volume. It raises SosError or OSError if the node must not start."""

    def __init__(
        self, request: Request, record: state.Record, config: Config, port_flags: Mapping[str, str]
    ) -> None:
        self._request = request
        self._record = record
        self._config = config
        self._port_flags = port_flags
        self._first_volume = min(request.volumes)
        self._watch = MinioWatch(request)
        self._source = Source(request)
        self._shown: Counter[Fate] = Counter()

    def run(self) -> None:
        """Begin or continue the conversion, and mark it as finished."""
        request = self._request
        for volume, path in zip(request.volumes, request.stores, strict=True):
            prepare_directory(path)
            state.make_own_folder(volume)
        with (
            state.exclusive([self._first_volume]),
            temporary_files(),
            closing(Survey(request, self._source, self._record)) as survey,
        ):
            survey.run(self._config, state.own_files(self._first_volume) / "trial")
            self._watch.check()
            obstacles = conversion_obstacles(request, survey, self._record, self._watch.activity_ns)
            self._check_findings(survey.findings, obstacles)
            record = self._begin(survey)
            with ready_store(request.stores, self._config, self._port_flags) as (store, status):
                assert status.level is not None
                self._copy(store, status.level, survey)
            self._check_findings(survey.findings, [*unaccepted_losses(request, survey.findings)])
            self._watch.wait_briefly()
            self._finish(survey, record, status.cluster_id)
            self._conclude(survey.findings)

    def _check_findings(self, findings: Findings, obstacles: Sequence[str]) -> None:
        """Print the new findings, and stop if there is an obstacle."""
        for fate in (Fate.IGNORED, Fate.CHANGED, Fate.LOST):
            count = findings.counts[fate]
            end = _IGNORED_SHOWN_MAX if fate is Fate.IGNORED else count
            for finding in islice(findings.of(fate), self._shown[fate], end):
                say(finding.describe())
            if count > max(end, self._shown[fate]):
                say(f"{self._request.command('plan')} names {count - end:,} more such files")
            self._shown[fate] = count
        if obstacles:
            for obstacle in obstacles:
                say(obstacle)
            raise StartRefused("the volume is not converted, and MinIO's files are unchanged")

    def _begin(self, survey: Survey) -> state.Record:
        """Mark every drive as unfinished, and then record the surveyed volume on every drive."""
        volumes = self._request.volumes
        if state.finished_drives({volume: state.read_state(volume) for volume in volumes}):
            raise StartRefused("a drive has appeared whose conversion is finished: start again")
        say(
            f"{'continuing to convert' if self._record.revision else 'converting'} MinIO's volume: "
            f"{format_count(survey.version_count, 'version')}, {format_bytes(survey.size_bytes)}"
        )
        record = replace(
            survey.digests.next_record(self._watch.activity_ns),
            authority=survey.authority,
            settings=dict(self._request.carried_settings),
        )
        for volume in volumes:
            state.mark_unfinished(volume)
        for volume in volumes:
            state.write_record(record, volume)
        return record

    def _copy(self, store: PrivateStore, level: int, survey: Survey) -> None:
        """Run the import, and add the losses that only it can find, such as a damaged body."""
        source = self._source.selection(survey.buckets, has_objects=True)
        options = replace(
            IMPORT_OPTIONS,
            level=level,
            skip_unreadable=self._request.accept_loss,
            version_map=state.own_files(self._first_volume) / state.VERSION_MAP_NAME,
        )

        async def copy() -> None:
            running = RunningStore(store.admin, self._config.secrets.root_secret_key)
            await import_into(running, source, options, report, meter)
            await record_conversion(running, survey.buckets)

        async def watched_import() -> None:
            task = asyncio.create_task(copy())
            while not task.done():
                await asyncio.wait([task], timeout=_WATCH_S)
                self._watch.check()
                store.check_running()
            await task

        with closing(Report(on_equal=survey.checklist.confirm)) as report:
            arm_failpoints()
            with self._request.progress() as meter:
                run_until_signal(watched_import(), "the next start continues the conversion")
            report.check_finished("the conversion")
            for name, counts in report.buckets.items():
                compared = report.comparisons[name]
                say(
                    f"{name}: copied {format_count(counts.copied, 'version')} "
                    f"({format_bytes(counts.copied_bytes)}), {counts.unchanged:,} unchanged; "
                    f"compared {compared.source_versions:,} with MinIO's: {compared.equal:,} equal"
                )
                if compared.changed_during_run:
                    raise StartRefused(f"{name} has changed: stop its writer, and start again")
            survey.add_problems(report.problems())
            survey.findings.add_changes(report)

    def _finish(self, survey: Survey, record: state.Record, cluster_id: str) -> None:
        """Write the results to every drive, and only then mark the drives as finished.

        One finished drive is enough for the next start to serve the store, so every drive must have
        the manifest and the record by then.
        """
        problems = (loss.problem for loss in survey.findings.of(Fate.LOST) if loss.problem)
        losses = (f"{json.dumps(problem._asdict())}\n".encode() for problem in problems)
        state.write_own_file(self._first_volume, state.LOSSES_NAME, losses)
        results = [state.VERSION_MAP_NAME, state.LOSSES_NAME]
        # A volume of plain files gets no manifest. Such a file can change without a new size or
        # time, so a fingerprint proves nothing, and a cleanup has to compare the bytes.
        if self._source.tree.verifies_bodies:
            results.append(state.MANIFEST_PREFIX + cluster_id)
            state.write_own_file(self._first_volume, results[-1], survey.checklist.fingerprints())
        is_all_carried = not survey.findings.counts[Fate.LOST]
        record = replace(record, revision=record.revision + 1, is_all_carried=is_all_carried)
        for volume in self._request.volumes:
            if volume != self._first_volume:
                for name in results:
                    state.copy_own_file(name, source=self._first_volume, target=volume)
            state.write_record(record, volume)
        for volume in self._request.volumes:
            failpoints.hit("convert.before_finish")
            state.mark_finished(volume)
        if not self._request.is_in_place:
            for source in self._request.sources:
                with suppress(OSError, FatalStop):  # MinIO's drives may be read-only.
                    state.mark_source(source)

    def _conclude(self, findings: Findings) -> None:
        version_map = state.own_files(self._first_volume) / state.VERSION_MAP_NAME
        say(f"the volume is converted. The old and new version ids are in {version_map}")
        if count := findings.counts[Fate.LOST] + findings.counts[Fate.IGNORED]:
            say(
                f"SOS has not copied {format_count(count, 'item')}, listed above as lost or as not "
                "MinIO's. MinIO's folders may hold the only copy, so do not delete them by hand"
            )
        say("MinIO's files are unchanged, so MinIO can still start on them, without later writes")
        say(f"once you no longer need that, free them with {self._request.command('cleanup')}")

"""Copies a MinIO volume into its store, or compares it with the volume that was copied."""

from __future__ import annotations

import asyncio
import json
import os
import shlex
import sys
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from sos.admin.client import request_json
from sos.base import failpoints
from sos.base.errors import SosError, StartRefused
from sos.base.units import format_bytes, format_count
from sos.cli.minio.conversion import state
from sos.cli.minio.conversion.private_store import PrivateStore
from sos.cli.minio.conversion.probes import say
from sos.cli.minio.conversion.survey import Survey, check_space, survey_volume
from sos.cli.minio.translation import ServerFlags
from sos.cli.progress import TransferProgress
from sos.cli.protection import report_differences
from sos.cli.tool_runner import run_tool
from sos.cli.transfer.import_report import print_text
from sos.config.drive_paths import STORE_NAME
from sos.config.model import Config
from sos.node.launcher import prepare_directory
from sos.tools.conversion.space import SpaceEstimate
from sos.tools.importer.bucket import Options
from sos.tools.importer.local_store import open_directories
from sos.tools.importer.report import Kind, Problem, Report, Sample
from sos.tools.importer.run import run_import

assert sys.platform == "linux"

_MINIO_SILENT_S_MAX: Final = 17.0  # An idle MinIO writes to each drive every 15 seconds.
_WATCH_S: Final = 0.5


class Conversion:
    """Each method raises SosError or OSError if the node must not start."""

    def __init__(self, volumes: Sequence[str], record: state.Record, flags: ServerFlags) -> None:
        self._volumes = volumes
        self._stores = [os.path.join(volume, STORE_NAME) for volume in volumes]
        self._files = state.own_files(min(volumes))
        self._record = record
        self._flags = flags
        self._activity_ns = tuple(map(state.last_activity_ns, volumes))

    def convert(self, config: Config, port_flags: Mapping[str, str]) -> None:
        """Begin or continue the conversion, and mark it as finished."""
        if config.node.join or len(config.node.seeds) > 1:
            raise StartRefused("convert MinIO's volume without SOS_SEEDS and SOS_JOIN first")
        for path in self._stores:
            prepare_directory(path)
        space = SpaceEstimate(config, len(self._stores))
        survey = survey_volume(
            self._volumes,
            self._record.folders,
            names_losses=not self._flags.accept_loss,
            space=space,
        )
        self._refuse_running_minio()
        self._refuse_outdated_copy(survey)
        self._refuse_loss(survey.unreadable_count)
        check_space(self._stores, space)
        say(
            f"{'continuing to convert' if self._record.revision else 'converting'} MinIO's volume: "
            f"{format_count(survey.version_count, 'version')}, {format_bytes(survey.size_bytes)}"
        )
        for volume in self._volumes:
            state.mark_unfinished(volume)
        record = self._next_record(survey)
        for volume in self._volumes:
            state.write_record(record, volume)
        with closing(PrivateStore(self._stores, config, port_flags)) as store:
            store.wait_ready()
            loss_count = self._copy(store, config, survey)
        self._wait_for_silence()
        for volume in self._volumes:
            failpoints.hit("convert.before_finish")
            state.mark_finished(volume)
        self._conclude(survey, loss_count)

    def review(self) -> None:
        """Refuse the start if the MinIO that ran after the conversion has changed anything."""
        try:
            survey = survey_volume(self._volumes, self._record.folders, names_losses=False)
        except SosError as error:
            survey = Survey(digests=self._record.digests)
            finding = f"MinIO may have written since the conversion ({error})"
        else:
            # A MinIO that starts after the advised deletion only formats the drives again.
            changes = self._changes(survey) if survey.buckets else ""
            finding = changes and f"MinIO has written since the conversion: {changes}"
        if finding and not self._flags.ignore_minio_writes:
            suffix = time.strftime("%Y%m%d-%H%M%S")
            moves = (shlex.join(["mv", path, f"{path}-{suffix}"]) for path in self._stores)
            raise StartRefused(
                f"{finding}. To serve SOS's data without MinIO's later writes, start once with "
                "--ignore-minio-writes (SOS_IGNORE_MINIO_WRITES=true). To convert again without "
                f"SOS's later writes, run `{' && '.join(moves)}`"
            )
        if finding:
            say(f"{finding}. SOS does not serve those writes")
        self._refuse_running_minio()
        for volume in self._volumes:
            with suppress(OSError):  # A failed drive must not stop the others.
                state.write_record(self._next_record(survey), volume)

    def _next_record(self, survey: Survey) -> state.Record:
        return state.Record(
            revision=self._record.revision + 1,
            activity_ns=self._activity_ns,
            digests=survey.digests,
            folders=tuple(sorted({*self._record.folders, *survey.buckets})),
        )

    def _changes(self, survey: Survey) -> str:
        changed = Sample()
        for part, digest in survey.digests.items():
            if digest != self._record.digests.get(part, 0):
                changed.add(part)
        return changed.describe("change") if changed.count else ""

    def _refuse_outdated_copy(self, survey: Survey) -> None:
        """An import never replaces a setting or a secret, so it cannot catch up with MinIO."""
        has_run = self._record.revision and set(self._activity_ns) != set(self._record.activity_ns)
        if has_run and (changes := self._changes(survey)):
            raise StartRefused(
                f"MinIO has written since the conversion began: {changes}. No client has used the "
                f"unfinished copy: delete it with {_removal(self._stores)}, and start again"
            )

    def _refuse_loss(self, count: int) -> None:
        if count and not self._flags.accept_loss:
            raise StartRefused(
                f"{count:,} item(s) cannot be converted, as listed above. MinIO's files are "
                "unchanged. Apply the remedies, or serve without these items with --accept-loss "
                "(SOS_ACCEPT_LOSS=true). A key that loses its newest version serves an older one"
            )

    def _refuse_running_minio(self) -> None:
        if tuple(map(state.last_activity_ns, self._volumes)) != self._activity_ns:
            raise StartRefused("MinIO is running on this volume: stop it, and start SOS again")

    def _wait_for_silence(self) -> None:
        """A short conversion can fall between two writes of an idle MinIO."""
        silent_s = max(time.time() - max(self._activity_ns) / 1e9, 0)
        if (wait_s := _MINIO_SILENT_S_MAX - silent_s) > 0:
            say(f"waiting {wait_s:.0f} s to make sure that MinIO has stopped")
            time.sleep(wait_s)
        self._refuse_running_minio()

    def _copy(self, store: PrivateStore, config: Config, survey: Survey) -> int:
        """Run the import, print its report, and return the number of accepted losses."""
        readable = tuple(name for name in survey.buckets if name not in survey.lost_buckets)
        options = Options(
            buckets=readable if survey.lost_buckets else (),
            account="root",
            identities=True,
            minio_policies=True,
            skip_unreadable=self._flags.accept_loss,
            version_map=self._files / "version-ids.jsonl",
        )
        user, secret = config.secrets.root_access_key, config.secrets.root_secret_key
        accounts = request_json(store.admin, "GET", "/accounts", root_secret_key=secret)["accounts"]

        async def watched_import() -> None:
            source = open_directories([*map(Path, self._volumes)], root_key=user)
            running = asyncio.create_task(
                run_import(source, store.admin, secret, accounts, options, report, meter)
            )
            while not running.done():
                await asyncio.wait([running], timeout=_WATCH_S)
                self._refuse_running_minio()
                store.check_running()
            await running

        with closing(_LastingReport(self._files / "lost-attributes.jsonl")) as report:
            for name, cause in survey.lost_buckets.items():
                report.add(Problem(Kind.BUCKET, name, None, None, cause))
            with TransferProgress() as meter:
                run_tool(watched_import(), interrupted="the next start continues the conversion")
            print_text(report, options, is_finished=not report.is_unfinished)
            report_differences(report.differences)
            if report.is_unfinished:
                raise SosError("the conversion is unfinished: remove the cause, and start again")
            with (self._files / "losses.jsonl").open("w") as losses:
                losses.writelines(f"{json.dumps(one._asdict())}\n" for one in report.problems())
            self._refuse_loss(report.problem_count)
            return report.problem_count

    def _conclude(self, survey: Survey, loss_count: int) -> None:
        # The system folders go first, so that an interrupted deletion is not taken for a write.
        names = (state.SYSTEM_FOLDER, *survey.buckets)
        removal = _removal(os.path.join(path, name) for name in names for path in self._volumes)
        lines = [
            f"the volume is converted. Version ids changed: see {self._files}/version-ids.jsonl",
            "MinIO's files are unchanged, so MinIO can still start on them, without later writes",
            f"once you no longer need that way back, free their space with {removal}",
        ]
        if loss_count:
            lines.append(f"that deletes the only copy of what {self._files}/losses.jsonl lists")
        (self._files / "README").write_text("\n".join(lines) + "\n", errors="replace")
        for line in lines:
            say(line)


def _removal(paths: Iterable[str]) -> str:
    return f"`rm -rf {shlex.join(paths)}`"


class _LastingReport(Report):
    """Keeps lost attributes across starts, because a resumed import skips the copied versions."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self._kept = path.open("a+")
        self._kept.seek(0)
        for line in self._kept:
            with suppress(ValueError):  # A kill can leave half a line.
                super().add(Problem(Kind.ATTRIBUTE, *json.loads(line)))

    def add(self, problem: Problem) -> None:
        super().add(problem)
        if problem.kind is Kind.ATTRIBUTE:
            self._kept.write(f"\n{json.dumps(problem[1:])}")
            self._kept.flush()

    def close(self) -> None:
        self._kept.close()
        super().close()

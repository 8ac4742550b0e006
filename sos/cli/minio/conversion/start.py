"""Decides at each start where the store is, and whether MinIO's volume must be read first."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

from sos.base.errors import FatalStop, StartRefused
from sos.base.text_input import trim
from sos.cli.minio.conversion.state import (
    DriveState,
    Record,
    own_files,
    read_state,
    stray_object,
    write_record,
)
from sos.cli.minio.translation import ServerFlags
from sos.config.drive_paths import STORE_NAME
from sos.config.model import Config
from sos.host.platform import require_linux
from sos.node.drives.files import Inspector

Load = Callable[[str], Config]


def open_volumes(
    paths: list[str], load: Load, flags: ServerFlags, port_flags: Mapping[str, str]
) -> tuple[list[str], Load]:
    """Return the data directories and their settings, after any conversion.

    Raises: StartRefused; SystemExit if the conversion failed or was stopped.
    """
    volumes = [os.path.abspath(os.path.expanduser(trim(path))) for path in paths]
    inspector = Inspector()
    states = _read_states(volumes, inspector)
    if not _uses_inner_store(states):
        if not any(state.has_own_store for state in states):
            _refuse_stray_objects(volumes, inspector)
        return paths, load
    stores = [
        volume if state.has_own_store else os.path.join(volume, STORE_NAME)
        for volume, state in zip(volumes, states, strict=True)
    ]
    record = _newest_record(states)
    is_new = not any(state.has_inner_store for state in states)
    must_convert = is_new or any(state.is_unfinished for state in states)
    if must_convert or any(state.activity_ns not in (0, *record.activity_ns) for state in states):
        _convert(volumes, record, load(stores[0]), flags, port_flags, must_convert=must_convert)
        record = _newest_record(_read_states(volumes, inspector))
    inspector.ask(volumes, partial(_share, record), None)

    def load_converted(path: str) -> Config:
        config = load(path)
        assert config.provisioning is not None
        wanted = replace(config.provisioning, kept_folders=record.folders)
        return replace(config, provisioning=wanted)

    return stores, load_converted


def _convert(
    volumes: list[str],
    record: Record,
    config: Config,
    flags: ServerFlags,
    port_flags: Mapping[str, str],
    *,
    must_convert: bool,
) -> None:
    """Convert the volumes, or else review what MinIO has written since their conversion."""
    require_linux("converting a volume of MinIO in place")
    if sys.platform == "linux":
        from sos.cli.minio.conversion.probes import run_behind_probes

        def work() -> None:
            if must_convert:  # The listings can be large, and a container's /tmp read-only.
                os.environ.setdefault("TMPDIR", str(own_files(volumes[0])))
            # Imported only in the child, so that the node does not inherit the importer.
            from sos.cli.minio.conversion.work import Conversion

            conversion = Conversion(volumes, record, flags)
            if must_convert:
                conversion.convert(config, port_flags)
            else:
                conversion.review()

        run_behind_probes(work, config, port_flags)


def _read_states(volumes: Sequence[str], inspector: Inspector) -> list[DriveState]:
    if len(volumes) == 1:
        return [read_state(volumes[0])]
    states = inspector.ask(volumes, read_state, DriveState())  # One of several drives may hang.
    return [states[volume] for volume in volumes]


def _refuse_stray_objects(volumes: Sequence[str], inspector: Inspector) -> None:
    """A new store would serve empty buckets, and prevent the conversion."""
    for volume, found in inspector.ask(volumes, stray_object, "").items():
        if found:
            raise StartRefused(
                f"{found} is an object of MinIO, but {volume} has no .minio.sys. Give the "
                "directory that MinIO used, or copy that hidden folder too. For a new store, "
                "give an empty directory"
            )


def _uses_inner_store(states: Sequence[DriveState]) -> bool:
    """A stray drive of the other kind must not hide a store, so the larger number decides."""
    if own_count := sum(state.has_own_store for state in states):
        return sum(state.has_inner_store for state in states) > own_count
    return any(state.has_inner_store or state.activity_ns for state in states)


def _newest_record(states: Sequence[DriveState]) -> Record:
    return max((state.record for state in states), key=lambda record: record.revision)


def _share(record: Record, volume: str) -> None:
    """Copy the record to a drive that was added or replaced. The node reports a failed drive."""
    state = read_state(volume)
    if state.record.revision < record.revision and not state.has_own_store:
        with suppress(OSError, FatalStop):
            write_record(record, volume)

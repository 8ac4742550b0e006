"""Decides at each start where the store is, and whether MinIO's volume must be read first."""

import os
import shlex
import sys
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from copy import replace
from enum import StrEnum
from functools import partial
from pathlib import Path

from msgspec import Struct

from sos.base.errors import FatalStop, StartRefused
from sos.config.drive_paths import CONVERTED_ELSEWHERE, STORE_NAME, create_inner_store
from sos.config.minio_settings import REGION_VARIABLES, MinioSettings
from sos.config.model import Config, OverlookedAuthority
from sos.host.platform import require_linux
from sos.host.storage.io_errors import disk_fault_refusal
from sos.minio.volume.files import find_object
from sos.minio.volume.model import SYSTEM_BUCKET
from sos.node.drives.files import Inspector, as_created
from sos.node.drives.layout import Finding
from sos.node.drives.settings import absolute_paths
from sos.node.modes import serve, serve_drives
from sos.node.startup.objections import Objections
from sos.tools.movers.conversion import state
from sos.tools.movers.conversion.request import Request, say
from sos.tools.movers.conversion.state import DriveState
lazy from sos.tools.movers.conversion.source import effective_settings


class Action(StrEnum):
    """What a start does with its drives. The values appear in the output of `sos minio plan`."""

    CREATE = "create"  # Form a new, empty store.
    CONVERT = "convert"  # Begin or continue the conversion, and then serve.
    REVIEW = "review"  # MinIO has run since the conversion: look for its writes, and then serve.
    SERVE = "serve"


class Route(Struct, frozen=True, kw_only=True):
    """Where the store is, and what a start must do before it serves."""

    action: Action
    stores: tuple[str, ...]  # The data directory on each drive.
    states: Mapping[str, DriveState]
    is_inner: bool = False  # The store lies beside MinIO's files, or was converted from them.

    @property
    def record(self) -> state.Record:
        return state.newest_record(self.states)


def choose_route(
    paths: Sequence[str], request: Request, inspector: Inspector, objections: Objections
) -> Route:
    """Read the drives, and write nothing. ``paths`` are the volumes as the user wrote them.

    Raises: StartRefused if a disk fault may hide a store.
    """
    states = state.read_states(request.volumes, inspector)
    if request.is_in_place and not _uses_inner_store(states.values()):
        if any(drive.has_own_store for drive in states.values()):
            return Route(action=Action.SERVE, stores=tuple(paths), states=states)
        _refuse_failing_drives(states)
        with objections.noting():
            _refuse_cleaned_drives(states)
        with objections.noting():
            _refuse_stray_objects(request.volumes, inspector)
        return Route(action=Action.CREATE, stores=tuple(paths), states=states)
    sources = states if request.is_in_place else state.read_states(request.sources, inspector)
    stores = tuple(
        volume if states[volume].has_own_store else os.path.join(volume, STORE_NAME)
        for volume in request.volumes
    )
    if needs_conversion(states):
        _refuse_failing_drives(states)
        action = Action.CONVERT
        objections.add(Objections(refusals=list(_unsuitable_drives(request))))
    else:
        activity_ns = [drive.activity_ns for drive in sources.values()]
        has_run = not state.newest_record(states).has_seen(activity_ns)
        action = Action.REVIEW if has_run else Action.SERVE
    return Route(action=action, stores=stores, states=states, is_inner=True)


def inspect_stores(route: Route, inspector: Inspector) -> dict[str, Finding]:
    """Inspect the drives as they will be once their stores exist. Raises: ConfigProblems."""
    findings = inspector.inspect(absolute_paths(route.stores))
    for path, found in findings.items():
        is_created = found.is_absent and route.is_inner and os.path.isdir(os.path.dirname(path))
        if is_created or route.action is Action.CONVERT:
            findings[path] = as_created(path, found)
    return findings


def follow_route(
    route: Route,
    request: Request,
    config: Config,
    load: Callable[[str], Config],
    port_flags: Mapping[str, str],
) -> int:
    """Serve the store after any conversion. ``load`` returns the settings for one of many drives.

    Raises: StartRefused; SystemExit if the conversion failed or was stopped.
    """
    stores = route.stores
    if not route.is_inner:
        return serve_drives(stores, load, port_flags) if stores[1:] else serve(config, port_flags)
    inspector = Inspector()
    states = route.states
    if route.action is not Action.SERVE:
        _read_volume(request, states, config, port_flags)
        states = state.read_states(request.volumes, inspector)

    def load_converted(path: str) -> Config:
        return keeping_folders(load(path), state.newest_record(states).folders)

    if stores[1:]:
        inspector.inspect(stores, create_inner_store)  # A store can grow onto empty drives.
        return serve_drives(stores, load_converted, port_flags, partial(_update_drive, states))
    _update_drive(states, stores[0])
    return serve(load_converted(stores[0]), port_flags)


def keeping_folders(config: Config, folders: Sequence[str]) -> Config:
    """Keep the folders of MinIO's buckets from becoming new buckets."""
    assert config.provisioning is not None
    return replace(config, provisioning=replace(config.provisioning, kept_folders=tuple(folders)))


def overlooked_authority(route: Route, request: Request) -> OverlookedAuthority | None:
    """Return the external authority in MinIO's variables, if the store may hold keys it refused.

    A conversion that knew the authority has left those keys out. A store without a conversion's
    record may still hold MinIO's keys, from a restore or an import.
    """
    settings = MinioSettings(variables=request.minio_variables)
    authority = settings.authority()
    if authority is None or route.action is Action.CONVERT:
        return None
    if authority.is_covered_by(route.record.authority):
        return None
    return OverlookedAuthority(
        variable=f"MINIO_{settings.variable_of(authority)}", spares_root=authority.spares_root
    )


def carried_settings(
    route: Route, request: Request, inspector: Inspector, has_master_key: Callable[[], bool]
) -> Mapping[str, str]:
    """Return the keys of MinIO's stored configuration that count as variables of this start.

    Raises: StartRefused.
    """
    record = route.record
    if route.action is not Action.CONVERT:
        return record.settings
    found = stored_settings(request, inspector, has_master_key)
    if record.revision:  # The unfinished store was formed with a region, which cannot change.
        found = {name: text for name, text in found.items() if name not in REGION_VARIABLES}
        found |= {name: text for name, text in record.settings.items() if name in REGION_VARIABLES}
    return found


def stored_settings(
    request: Request, inspector: Inspector, has_master_key: Callable[[], bool]
) -> dict[str, str]:
    """Return the keys of MinIO's stored configuration that a new conversion carries.

    The record stores them unencrypted, so secrets are left out if the store has a master key.
    Raises: StartRefused.
    """
    with_secrets = not has_master_key()

    def read(_: str) -> dict[str, str]:  # Runs in a child, so the node skips this import.
        return effective_settings(request).stored_as_variables(with_secrets=with_secrets)

    unanswered = {"": ""}
    (found,) = inspector.ask([" ".join(request.sources)], read, unanswered).values()
    if found is unanswered:
        raise StartRefused("cannot read MinIO's stored configuration: check its drives")
    return found


def needs_conversion(states: Mapping[str, DriveState]) -> bool:
    """Whether the conversion has not begun, or has finished on no drive.

    Once any drive is finished, clients may have written to the store. It is then never converted
    again, even if a drive that was absent at the end returns with its marker.
    """
    if not any(drive.has_inner_store for drive in states.values()):
        return True
    has_marker = any(drive.is_unfinished for drive in states.values())
    return has_marker and not state.finished_drives(states)


def _unsuitable_drives(request: Request) -> Iterator[str]:
    """Yield each reason why the drives do not suit a new conversion."""
    marks = (os.path.join(source, CONVERTED_ELSEWHERE) for source in request.sources)
    if found := list(filter(os.path.lexists, marks)):
        yield (
            "this volume was already converted onto other drives: mount those, and start on them. "
            "MinIO's files lack the later writes, and whatever a cleanup has deleted. To convert "
            f"them again all the same, remove the marks with `{shlex.join(['rm', *found])}`"
        )
    if request.is_in_place:
        return
    for volume in request.volumes:
        drive = state.read_state(volume)
        if drive.has_own_store or drive.activity_ns:
            content = "a store" if drive.has_own_store else "a volume of MinIO"
            yield (f"{volume} holds {content}, but --convert-from needs unused drives")
    for source in request.sources:
        if not os.path.isdir(source):
            yield (f"--convert-from {source} is no directory: check its mount")
        if state.read_state(source).has_seen_end:
            yield (
                f"{source} is already converted, and MinIO's files lack the later writes: "
                "start `sos minio server` on those drives, without --convert-from"
            )
        for volume in request.volumes:
            if Path(volume).resolve().is_relative_to(Path(source).resolve()):
                yield (f"{volume} lies in MinIO's drive {source}: give another place")


def _read_volume(
    request: Request,
    states: Mapping[str, DriveState],
    config: Config,
    port_flags: Mapping[str, str],
) -> None:
    """Convert the volume, or else review what MinIO has written since its conversion."""
    require_linux("converting a volume of MinIO")
    if sys.platform == "linux":
        from sos.tools.movers.conversion.probes import run_behind_probes

        # Only the child imports these modules, so that the node does not inherit the importer.
        def convert() -> None:
            # The listings can be large, and a container's /tmp read-only.
            os.environ.setdefault("TMPDIR", str(state.own_files(request.volumes[0])))
            from sos.tools.movers.conversion.work import Conversion

            Conversion(request, state.newest_record(states), config, port_flags).run()

        def review() -> None:
            from sos.tools.movers.conversion.review import review_volume

            record = state.newest_record(states)
            record = review_volume(request, record, may_start_over=not record.has_cleanup_begun)
            for volume in state.finished_drives(states) or states:
                try:
                    state.write_record(record, volume)
                except (OSError, FatalStop) as error:  # A failed drive must not stop the others.
                    say(f"cannot update the conversion's record on {volume}: {error}")

        run_behind_probes(convert if needs_conversion(states) else review, config, port_flags)


def _refuse_failing_drives(states: Mapping[str, DriveState]) -> None:
    """Refuse to create or convert a store on a drive whose disk fault may hide an existing one."""
    for volume, drive in states.items():
        if drive.has_disk_fault:
            raise disk_fault_refusal(volume)


def _refuse_cleaned_drives(states: Mapping[str, DriveState]) -> None:
    """Refuse to create a store on drives that were converted onto other drives and then cleaned.

    Otherwise a start with MinIO's former paths would serve an empty store to MinIO's clients.
    """
    cleaned = [volume for volume, drive in states.items() if drive.is_converted_elsewhere]
    if cleaned:
        marks = [os.path.join(volume, CONVERTED_ELSEWHERE) for volume in cleaned]
        raise StartRefused(
            "this volume was converted onto other drives, and a cleanup has emptied it: mount "
            "those drives, and start on them. To form a new, empty store here, remove the marks "
            f"with `{shlex.join(['rm', *marks])}`"
        )


def _refuse_stray_objects(volumes: Sequence[str], inspector: Inspector) -> None:
    """Refuse to create a store beside MinIO's objects whose ``.minio.sys`` is missing.

    A new store would serve none of those objects, and would prevent their conversion.
    """
    for volume, found in inspector.ask(volumes, _stray_object, "").items():
        if found:
            raise StartRefused(
                f"{found} is an object of MinIO, but {volume} has no .minio.sys. Give the "
                "directory that MinIO used, or copy that hidden folder too. For a new store, "
                "give an empty directory"
            )


def _stray_object(volume: str) -> str:
    """Return the folder of a MinIO object if the volume has one but no ``.minio.sys``, or ""."""
    return "" if os.path.lexists(Path(volume, SYSTEM_BUCKET)) else find_object(Path(volume))


def _uses_inner_store(states: Collection[DriveState]) -> bool:
    """Whether the store is in the folder ``.sos`` of each drive, and not in the drive's root.

    If both layouts occur, the majority decides, so that one stray drive cannot hide a store.
    """
    if own_count := sum(drive.has_own_store for drive in states):
        return sum(drive.has_inner_store for drive in states) > own_count
    return any(drive.has_inner_store or drive.activity_ns for drive in states)


def _update_drive(states: Mapping[str, DriveState], store: str) -> None:
    """Before a drive's node starts, give the drive the conversion's files that it lacks.

    The drive may be new, or may have been absent when the conversion finished. ``states`` were read
    when the server started, and may be outdated.
    """
    volume, name = os.path.split(store)
    finished = state.finished_drives(states)
    if name != STORE_NAME or not finished:
        return
    own = state.read_state(volume)
    missing = {result for drive in finished.values() for result in drive.results}
    missing.difference_update(own.results if own.has_seen_end else ())
    if missing:  # Other drives may have been replaced since the start.
        finished = state.finished_drives(state.read_states([*states], Inspector())) or finished
    record = state.newest_record(finished)
    holders = {result: path for path, drive in finished.items() for result in drive.results}
    try:
        for result in missing & holders.keys():
            state.copy_own_file(result, source=holders[result], target=volume)
        if not own.has_seen_end or own.record.revision < record.revision:
            state.write_record(record, volume)
        state.mark_finished(volume)
    except (OSError, FatalStop) as error:
        say(f"cannot update the conversion's files on {volume} until the next start: {error}")

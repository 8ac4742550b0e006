"""Lets the offline commands take the paths of `sos serve`, and finds the drives to act on."""

from collections.abc import Collection, Mapping, Sequence
from contextlib import closing

import click

from sos.base.errors import FatalStop, NewerFormat, StartRefused, is_shortage
from sos.base.names.node_id import name_of
from sos.base.timing.clock import SystemClock
from sos.cli.options import warn
from sos.cluster.bootstrap.identity import lock_stopped
from sos.cluster.recovery.force_recover import Survey, survey_directory
from sos.config.drive_paths import expand_paths, store_of, store_or_failed_drive
from sos.host.platform import require_linux
from sos.host.storage.disk import OwnerPreservingDisk
from sos.node.drives.files import Inspector
from sos.node.drives.layout import recorded_layout, refusal
from sos.node.drives.returning import StoredNode, read_node
from sos.node.drives.settings import absolute_paths


def data_paths(arguments: Sequence[str]) -> list[str]:
    """Expand ranges, and find the stores in converted MinIO volumes. Raises: ConfigProblems."""
    if len(paths := expand_paths(arguments)) == 1:
        return [store_of(paths[0])]
    require_linux("a store of several drives")
    stores = Inspector().ask(paths, store_or_failed_drive, "")
    return [stores[path] or path for path in paths]


def stored_nodes(paths: Sequence[str]) -> dict[str, StoredNode]:
    """Read the store's drives, and warn about the other paths. Raises: StartRefused."""
    inspector = Inspector()
    own = []
    findings = inspector.inspect(absolute_paths(paths))
    if (layout := recorded_layout(findings)) is None:
        raise click.UsageError("several paths must be drives of one store, and none of these is")
    for path, found in findings.items():
        is_foreign = found.record and found.record.layout.store_id != layout.store_id
        is_known = found.record or (found.node and layout.index_of(path) is not None)
        if is_known and not is_foreign:
            own.append(path)
        else:
            why = refusal(found) if found.problem else "has no data of this store"
            warn(f"skipping {path}, which {why}")
    return inspector.ask(own, read_node, StoredNode())


def survey_drives(paths: Sequence[str]) -> dict[str, Survey]:
    """Survey each drive from which something can be recovered. Raises: StartRefused."""
    disk = OwnerPreservingDisk()
    surveys = {}
    for path, stored in stored_nodes(paths).items():
        if stored.is_copy:
            raise StartRefused(f"{path} is a copy: first run `sos rejoin --moved` on these paths")
        with closing(lock_stopped(disk, path)):
            try:
                surveys[path] = survey_directory(disk, path, SystemClock())
            except (StartRefused, FatalStop, OSError) as error:
                if isinstance(error, NewerFormat) or is_shortage(error):
                    raise
                warn(f"skipping {path}: {error}")
    return surveys


def choose_survivors(surveys: Mapping[str, Survey], only: Collection[str]) -> dict[str, Survey]:
    """Return the drives to recover, in order. Pure. Raises: StartRefused.

    Without ``only``, these are all members of the newest list.
    """
    named = {
        path: survey for path, survey in surveys.items() if not only or name_of(survey.node) in only
    }
    listed = [survey for survey in named.values() if survey.node in survey.members.nodes]
    if not listed:
        raise StartRefused("none of these drives is a member: mount the store's other drives")
    newest = max(listed, key=lambda survey: (survey.epoch, survey.applied_index, survey.last_index))
    kept = {path: survey for path, survey in named.items() if survey.node in newest.members.nodes}
    if unknown := set(only) - {name_of(survey.node) for survey in kept.values()}:
        raise StartRefused(f"--only: none of these drives is the member {min(unknown)!r}")
    intact = {
        survey.node for survey in kept.values() if survey.salvage is None and not survey.knows_more
    }
    # An interrupted recovery has moved only some of the drives to the new epoch.
    is_interrupted = any(survey.epoch != newest.epoch for survey in kept.values())
    if newest.members.is_majority(intact) and not (only or is_interrupted):
        raise StartRefused(
            "a majority of the drives is intact, so the store needs no recovery: start it. To "
            "continue with certain drives anyway, name them with --only"
        )

    def precedence(path: str) -> tuple[bool, bool, bool]:
        """Order the drives so that the first one can begin the new epoch.

        That drive needs the newest member list. A damaged drive is preferred, because an intact one
        refuses to begin a recovery that leaves out no member.
        """
        survey = kept[path]
        return survey.members != newest.members, survey.salvage is None, survey is not newest

    return {path: kept[path] for path in sorted(kept, key=precedence)}

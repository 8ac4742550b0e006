"""The start of `sos minio server` up to its first write, which `sos minio plan` also runs.

``read_start`` reads the flags, the variables and the drives. It goes on after a refusal, with what
is valid, so that one run finds every mistake.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Set
from copy import deepcopy
from dataclasses import dataclass, replace
from typing import Any, Final

import click

from sos.base.errors import ConfigProblems
from sos.cli.minio import other_flags
from sos.cli.minio.distributed import HostList
from sos.cli.minio.translation import ServerFlags, data_directories, translate
from sos.cli.minio.variables import Variables
from sos.cli.minio.volumes import SWITCHES, are_urls, make_request, named_volumes
from sos.config.drive_paths import has_store
from sos.config.model import Config
from sos.host.imports import preload
from sos.host.platform import can_supervise
from sos.host.shell import split_words
from sos.node.drives import layout
from sos.node.drives.files import Inspector
from sos.node.objections import Objections
from sos.tools.conversion.request import Request
from sos.tools.conversion.start import (
    Action,
    Route,
    carried_settings,
    choose_route,
    follow_route,
    inspect_stores,
    keeping_folders,
)
from sos.tools.conversion.state import DriveState

_PORT_FLAGS: Final = {
    "s3": "--address",
    "admin": "--console-address",
    "node": "SOS_LISTEN",
    "blob": "SOS_BLOB_LISTEN",
}
_PORT_KEYS: Final = {
    "s3": ("s3.listen",),
    "website": (),
    "admin": ("admin.listen",),
    "node": ("node.listen",),
    "blob": ("node.listen", "node.blob_listen"),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Start:
    """A start that has written nothing yet. After a refusal, ``config`` has only what is valid."""

    request: Request
    route: Route | None  # None if the drives are unknown.
    config: Config
    objections: Objections
    absent_files: tuple[str, ...]  # Warnings that may explain a refusal.
    load: Callable[[str], Config]  # The settings with another of the drives as the data directory.

    def run(self) -> int:
        """Serve after any conversion, and return the exit code. Raises: StartRefused."""
        if self.objections.refusals:
            error = ConfigProblems([*self.absent_files, *self.objections.refusals])
            error.exit_code = self.objections.exit_code
            raise error
        assert self.route is not None
        return follow_route(self.route, self.request, self.config, self.load, _PORT_FLAGS)


def read_start(
    command: click.Command,
    given: Mapping[str, Any],
    released_ports: Callable[[Request, Route], Callable[[int], bool]] | None = None,
) -> Start:
    """Return the start that the parameters ``given`` to ``command`` and the variables describe.

    Only a plan gives ``released_ports``, which says which ports will be free by the time of the
    start. A plan never waits for DNS, and also makes the checks that a start leaves to its node.
    """
    is_plan = released_ports is not None
    variables = Variables(os.environ, collects=True)
    given = _with_options(command, given, variables)
    switches = {name: given.pop(name) for name in SWITCHES}
    convert_from = given.pop("convert_from")
    flags = _read_flags(given, variables)
    objections = Objections()
    flags, hosts = _read_urls(flags, variables, objections, may_wait=not is_plan)
    # Invalid URLs name no directory.
    paths = [] if objections.refusals else data_directories(flags.directories, variables)

    def load(path: str) -> Config:
        own = deepcopy(variables)  # Reading a variable uses it up.
        config = translate(flags, path, own)
        if own.problems:
            raise ConfigProblems(own.problems)
        return config

    inspector = Inspector()
    route: Route | None
    findings: dict[str, layout.Finding] = {}
    if hosts is not None:
        if convert_from:
            variables.fail("--convert-from needs a store on one host: give directories")
        request = make_request(paths, (), variables)
        route = _route_of_host(request)
        used = variables
        config = hosts.member_config()
    else:
        request = make_request(paths, convert_from, variables, **switches)
        route = choose_route(paths, request, inspector, objections) if paths else None
        data = route.stores[0] if route else os.devnull
        if route and route.stores[1:] and can_supervise():
            with objections.noting():
                findings = inspect_stores(route, inspector)
                data = next(iter(findings))
                data = layout.most_intact(findings, layout.recorded_layout(findings))
        if route and route.is_inner:

            def has_master_key() -> bool:
                return bool(translate(flags, data, deepcopy(variables)).secrets.master_key)

            with objections.noting():
                carried = carried_settings(route, request, inspector, has_master_key)
                request = replace(request, carried_settings=carried)
                variables.add_defaults(carried)
        used = deepcopy(variables)
        config = translate(flags, data, used)
    objections.add(
        Objections(refusals=used.problems, warnings=list(config.warnings), ignored=used.ignored)
    )
    if route is not None:
        if route.is_inner:
            config = keeping_folders(config, route.record.folders)
        is_released = released_ports(request, route) if released_ports else None
        # A default stands in for an invalid address, and no start would open that default.
        roles = {role for role, keys in _PORT_KEYS.items() if used.invalid_keys.isdisjoint(keys)}
        _check_node(config, route, findings, inspector, objections, roles, is_released)
    return Start(
        request=request,
        route=route,
        config=config,
        objections=objections,
        absent_files=tuple(used.absent_files),
        load=load,
    )


def _with_options(
    command: click.Command, given: Mapping[str, Any], variables: Variables
) -> dict[str, Any]:
    """Add the flags of MINIO_OPTS, which the command line overrides."""
    try:
        words = other_flags.from_go_syntax(split_words(variables.take("OPTS")))
        options = command.make_context("server", words).params
    except (ValueError, click.UsageError) as error:
        variables.fail(f"MINIO_OPTS: {error}")
        return dict(given)
    return {name: given[name] or options[name] for name in given}


def _read_flags(given: dict[str, Any], variables: Variables) -> ServerFlags:
    if given.pop("single_process"):
        variables.others["SOS_SINGLE_PROCESS"] = "true"
    other_flags.report(given, variables)
    given["directories"] = named_volumes(given["directories"], variables)
    return ServerFlags(**given)


def _read_urls(
    flags: ServerFlags, variables: Variables, objections: Objections, *, may_wait: bool
) -> tuple[ServerFlags, HostList | None]:
    """Replace any URLs by this host's directories. Also return the hosts, if there are several."""
    if not are_urls(flags.directories):
        return flags, None
    with objections.noting():
        listed = HostList(flags.directories, flags, variables, may_wait=may_wait)
        objections.waits += filter(None, [listed.awaited])
        return listed.local_flags, listed if len(listed.hosts) > 1 else None
    return replace(flags, directories=()), None


def _route_of_host(request: Request) -> Route:
    """One of several hosts has one node, whose other drives hold only blobs."""
    data = request.volumes[0]
    action = Action.SERVE if has_store(data) else Action.CREATE
    return Route(action=action, stores=(data,), states={data: DriveState()})


def _check_node(
    config: Config,
    route: Route,
    findings: Mapping[str, layout.Finding],
    inspector: Inspector,
    objections: Objections,
    port_roles: Set[str],
    is_released: Callable[[int], bool] | None,
) -> None:
    """Make the node's own checks now, unless the node itself is about to make them.

    A conversion can take hours, after which the node must not be refused for its settings.
    """
    is_plan = is_released is not None
    converts = route.action is Action.CONVERT
    if converts and (config.node.join or len(config.node.seeds) > 1):
        refusal = "convert MinIO's volume without SOS_SEEDS and SOS_JOIN first"
        objections.add(Objections(refusals=[refusal]))
    if not (is_plan or converts or objections.refusals) or (route.stores[1:] and not findings):
        return
    preload(["sos.node.preflight"])
    from sos.node.preflight import Preflight

    preflight = Preflight(config, findings, inspector, objections)
    preflight.check_directories()
    # A start waits a moment for a port that is in use, when it opens that port.
    preflight.check_ports(port_roles, _PORT_FLAGS, is_released or (lambda _: True))
    if is_plan or objections.refusals:
        found = preflight.check_store()
        # The warnings about an unfinished store say nothing about the finished one.
        refusals = Objections(refusals=found.refusals, exit_code=found.exit_code)
        objections.add(refusals if converts else found)

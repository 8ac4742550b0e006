"""The start of `sos minio server` up to its first write, which `sos minio plan` also runs.

``read_start`` reads the flags, the variables and the drives. It goes on after a refusal, with what
is valid, so that one run finds every mistake.
"""

import os
import shlex
from collections.abc import Callable, Mapping, Set
from copy import deepcopy, replace
from functools import partial
from typing import Any, Final

import click
from msgspec import Struct

from sos.base.errors import ConfigProblems
from sos.cli.minio import other_flags
from sos.cli.minio.distributed import HostList
from sos.cli.minio.restored import find_restrictions, spread_restrictions
from sos.cli.minio.translation import ServerFlags, data_directories, translate
from sos.cli.minio.volumes import SWITCHES, are_urls, make_request, named_volumes, with_options
from sos.cli.minio_variables import Variables
from sos.config.drive_paths import has_store
from sos.config.minio_settings import ISSUER_RESTRICTION, without_secrets
from sos.config.model import Config, OverlookedAuthority
from sos.host.imports import preload
from sos.host.platform import can_supervise
from sos.host.storage.io_errors import refusing_unreadable
from sos.node.drives import layout
from sos.node.drives.files import Inspector
from sos.node.startup.objections import Objections
from sos.tools.movers.conversion.request import Request
from sos.tools.movers.conversion.start import (
    Action,
    Route,
    carried_settings,
    choose_route,
    follow_route,
    inspect_stores,
    keeping_folders,
    overlooked_authority,
    stored_settings,
)
from sos.tools.movers.conversion.state import DriveState
lazy from sos.node.startup.preflight import Preflight

_PORT_FLAGS: Final = {
    "s3": "--address",
    "admin": "--console-address",
    "node": "SOS_LISTEN",
    "blob": "SOS_BLOB_LISTEN",
}
# The settings that give each port its address.
_PORT_KEYS: Final = {
    "s3": ("s3.listen",),
    "website": (),
    "admin": ("admin.listen",),
    "node": ("node.listen",),
    "blob": ("node.listen", "node.blob_listen"),
}
_ReleasedPorts = Callable[[Request, Route, int], bool]


class Start(Struct, frozen=True, kw_only=True):
    """A start that has written nothing yet. After a refusal, ``config`` has only what is valid."""

    request: Request
    route: Route | None  # None if the drives are unknown.
    config: Config
    objections: Objections
    # What the node would object to after MinIO's volume has been read. Only a plan looks for it.
    later_objections: Objections
    absent_files: tuple[str, ...]  # Warnings that may explain a refusal.
    restrictions: Mapping[str, str]  # What a restore has recorded on the drives.
    load: Callable[[str], Config]  # The settings with another of the drives as the data directory.
    # Returns the request and the settings of a new conversion of the volume. Raises: StartRefused.
    read_anew: Callable[[], tuple[Request, Config]]

    def with_new_conversion(self) -> Start:
        """Return this start as it would be if the volume were converted again.

        It then has all of MinIO's stored settings, some of which the converted store may lack.
        """
        request, config = self.read_anew()
        return replace(self, request=request, config=config)

    def run(self) -> int:
        """Serve after any conversion, and return the exit code. Raises: StartRefused."""
        if self.objections.refusals:
            error = ConfigProblems([*self.absent_files, *self.objections.refusals])
            error.exit_code = self.objections.exit_code
            raise error
        assert self.route is not None
        spread_restrictions(self.restrictions, self.route.stores, Inspector())
        return follow_route(self.route, self.request, self.config, self.load, _PORT_FLAGS)


def read_start(
    command: click.Command, given: Mapping[str, Any], released_ports: _ReleasedPorts | None = None
) -> Start:
    """Return the start that the parameters ``given`` to ``command`` and the variables describe.

    Only a plan gives ``released_ports``, which says which ports will be free by the time of the
    start. A plan never waits for DNS, and also makes the checks that a start leaves to its node.
    """
    return _Reader(released_ports).read(command, given)


class _Reader:
    """The state of one call of ``read_start``."""

    def __init__(self, released_ports: _ReleasedPorts | None) -> None:
        self._released_ports = released_ports
        self._is_plan = released_ports is not None
        self._variables = Variables(os.environ, collects=True)
        self._objections = Objections()
        self._later_objections = Objections()
        self._inspector = Inspector()
        self._findings: dict[str, layout.Finding] = {}  # Empty unless there are several drives.
        self._overlooked: OverlookedAuthority | None = None
        self._stored_settings: dict[str, str] = {}  # See ``Provisioning.stored_settings``.
        self._restrictions: dict[str, str] = {}

    def read(self, command: click.Command, given: Mapping[str, Any]) -> Start:
        variables = self._variables
        variables.export_file()
        parameters = with_options(command, given, variables)
        switches = {name: parameters.pop(name) for name in SWITCHES}
        convert_from = parameters.pop("convert_from")
        flags, hosts = self._read_urls(self._read_flags(parameters))
        # Invalid URLs name no directory.
        paths = [] if self._objections.refusals else data_directories(flags.directories, variables)
        route = None
        data = os.devnull  # Without drives, the other settings can still be checked.
        given_variables = deepcopy(variables)
        if hosts is not None:
            if convert_from:
                variables.fail("--convert-from needs a store on one host: give directories")
            request = make_request(paths, (), variables)
            route = _route_of_host(request)
            self._note_authority(route, request)
            self._require_restrictions(route)
            config = self._with_conversion(hosts.member_config())
            used = variables
        else:
            request = make_request(paths, convert_from, variables, **switches)
            if paths:
                with self._objections.noting():
                    route = choose_route(paths, request, self._inspector, self._objections)
            if route is not None:
                data = self._choose_data_directory(route)
                request = self._carry_settings(route, request, flags, data)
                variables.add_defaults(self._restored_defaults(route, data))
                self._note_authority(route, request)
            config, used = self._translate(flags, data)
        self._objections.add(
            Objections(refusals=used.problems, warnings=list(config.warnings), ignored=used.ignored)
        )
        if route is not None:
            config = keeping_folders(config, route.record.folders if route.is_inner else ())
            self._check_node(config, route, request, used.invalid_keys)
        return Start(
            request=request,
            route=route,
            config=config,
            objections=self._objections,
            later_objections=self._later_objections,
            absent_files=tuple(used.absent_files),
            restrictions=self._restrictions,
            load=partial(self._load, flags),
            read_anew=partial(self._read_anew, request, flags, data, given_variables),
        )

    def _read_flags(self, parameters: dict[str, Any]) -> ServerFlags:
        if parameters.pop("single_process"):
            self._variables.others["SOS_SINGLE_PROCESS"] = "true"
        other_flags.report(parameters, self._variables)
        parameters["directories"] = named_volumes(parameters["directories"], self._variables)
        return ServerFlags(**parameters)

    def _read_urls(self, flags: ServerFlags) -> tuple[ServerFlags, HostList | None]:
        """Replace any URLs by this host's directories. Also return the hosts, if several."""
        if not are_urls(flags.directories):
            return flags, None
        with self._objections.noting():
            hosts = HostList(flags.directories, flags, self._variables, may_wait=not self._is_plan)
            self._objections.waits += filter(None, [hosts.awaited])
            return hosts.local_flags, hosts if len(hosts.hosts) > 1 else None
        return replace(flags, directories=()), None

    def _choose_data_directory(self, route: Route) -> str:
        """Return the data directory from which the settings are read.

        Several drives are first inspected in child processes, because any of them may hang.
        """
        if route.stores[1:] and can_supervise():
            with self._objections.noting():
                self._findings = inspect_stores(route, self._inspector)
                return layout.most_intact(self._findings, layout.recorded_layout(self._findings))
        return route.stores[0]

    def _carry_settings(
        self, route: Route, request: Request, flags: ServerFlags, data: str
    ) -> Request:
        """Add the settings that MinIO has stored on its drives as defaults for the variables."""
        if route.is_inner:
            with self._objections.noting():
                has_master_key = partial(self._has_master_key, flags, data)
                carried = carried_settings(route, request, self._inspector, has_master_key)
                given = self._variables.unused
                applied = {name: text for name, text in carried.items() if name not in given}
                self._stored_settings = without_secrets(applied)
                self._variables.add_defaults(carried)
                return replace(request, carried_settings=carried)
        return request

    def _restored_defaults(self, route: Route, data: str) -> dict[str, str]:
        """Return the restrictions of a restored store that no variable overrides.

        Those of an issuer wait until a variable declares the issuer.
        """
        with self._objections.noting():
            self._restrictions = find_restrictions(route.stores, data, self._inspector)
        given = self._variables.unused
        defaults = {name: text for name, text in self._restrictions.items() if name not in given}
        self._stored_settings |= defaults
        return {
            name: text
            for name, text in defaults.items()
            if not (issuer := ISSUER_RESTRICTION.fullmatch(name))
            or f"IDENTITY_OPENID_CONFIG_URL{issuer[1]}" in given
        }

    def _require_restrictions(self, route: Route) -> None:
        """Refuse to be one of several hosts with a restriction that the other hosts lack."""
        for name, text in self._restored_defaults(route, route.stores[0]).items():
            self._variables.fail(
                "only this host has the settings of the restored backup: "
                f"set MINIO_{name}={shlex.quote(text)} on every host"
            )

    def _read_anew(
        self, request: Request, flags: ServerFlags, data: str, given_variables: Variables
    ) -> tuple[Request, Config]:
        has_master_key = partial(self._has_master_key, flags, data)
        carried = stored_settings(request, self._inspector, has_master_key)
        variables = deepcopy(given_variables)
        variables.add_defaults(carried)
        return replace(request, carried_settings=carried), translate(flags, data, variables)

    def _has_master_key(self, flags: ServerFlags, data: str) -> bool:
        config, _ = self._translate(flags, data)
        return bool(config.secrets.master_key)

    def _note_authority(self, route: Route, request: Request) -> None:
        self._overlooked = overlooked_authority(route, request)
        if self._overlooked and route.is_inner:
            self._variables.warnings.append(
                f"{self._overlooked.variable} is set, but no record shows that this store's "
                "conversion applied it. So the keys from MinIO's files work in SOS until you "
                "disable them, although MinIO may have refused them: `sos doctor` names them"
            )

    def _with_conversion(self, config: Config) -> Config:
        """Add what `sos doctor` and a backup report about the conversion."""
        assert config.provisioning is not None
        provisioning = replace(
            config.provisioning, overlooked=self._overlooked, stored_settings=self._stored_settings
        )
        return replace(config, provisioning=provisioning)

    def _translate(self, flags: ServerFlags, data: str) -> tuple[Config, Variables]:
        used = deepcopy(self._variables)  # Reading a variable marks it as used, so use a copy.
        return self._with_conversion(translate(flags, data, used)), used

    def _load(self, flags: ServerFlags, data: str) -> Config:
        config, used = self._translate(flags, data)
        if used.problems:
            raise ConfigProblems(used.problems)
        return config

    def _check_node(
        self, config: Config, route: Route, request: Request, invalid_keys: Set[str]
    ) -> None:
        """Make the checks of the node's start now, unless the node is about to make them itself.

        A plan starts no node, and a refused start should report all its problems at once. A
        conversion can take hours, after which the node must not be refused for its settings.
        """
        objections = self._objections
        will_convert = route.action is Action.CONVERT
        if will_convert and (config.node.join or len(config.node.seeds) > 1):
            refusal = "convert MinIO's volume without SOS_SEEDS and SOS_JOIN first"
            objections.add(Objections(refusals=[refusal]))
        are_drives_unknown = route.stores[1:] and not self._findings
        does_node_start_next = not (self._is_plan or will_convert or objections.refusals)
        if are_drives_unknown or does_node_start_next:
            return
        preload(["sos.node.startup.preflight"])
        preflight = Preflight(config, self._findings, self._inspector, objections)
        preflight.check_directories(may_be_unfinished=route.is_inner)
        # A default stands in for an invalid address, and no start would open that default.
        roles = {role for role, keys in _PORT_KEYS.items() if invalid_keys.isdisjoint(keys)}
        released_ports = self._released_ports or _all_ports
        preflight.check_ports(roles, _PORT_FLAGS, partial(released_ports, request, route))
        if self._is_plan or objections.refusals:
            found = preflight.check_store()
            # The warnings about an unfinished store say nothing about the finished one.
            refusals = Objections(refusals=found.refusals, exit_code=found.exit_code)
            stage = objections if objections.refusals else self._later_objections
            stage.add(refusals if will_convert else found)


def _all_ports(request: Request, route: Route, port: int) -> bool:
    """Treat every port in use as about to be released.

    A real start checks each port when it opens it, and waits a moment for the previous holder.
    """
    del request, route, port
    return True


def _route_of_host(request: Request) -> Route:
    """Return the route for one of several hosts. Its further drives hold only blobs."""
    data = request.volumes[0]
    with refusing_unreadable(data):
        action = Action.SERVE if has_store(data) else Action.CREATE
    return Route(action=action, stores=(data,), states={data: DriveState()})

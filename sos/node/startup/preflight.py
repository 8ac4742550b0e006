"""Makes the checks of a node's start ahead of that start, and writes nothing.

No rule is defined here. Each function calls what the launcher, the supervisor of the drives or the
core calls, but goes on after a refusal.
"""

import asyncio
import errno
import os
from collections.abc import Callable, Iterator, Mapping, Set
from contextlib import closing
from copy import replace
from functools import partial
from pathlib import Path

from msgspec import Struct

from sos.base.errors import EXIT_DAMAGE, StartRefused
from sos.base.names.roles import Role
from sos.base.timing.clock import SystemClock
from sos.catalog.schema.codec import decode_formation
from sos.catalog.schema.tables import NODE_TLS
from sos.catalog.store.environment import Environment, begin, open_for_inspection, open_untouched
from sos.catalog.store.reading.views import View
from sos.cluster.bootstrap import single_node
from sos.cluster.bootstrap.identity import (
    DataDirectory,
    Empty,
    Formed,
    is_unfinished_restore,
    unfinished_restore_message,
)
from sos.cluster.disks.enrolment import check_new_flags
from sos.cluster.health.local_master_keys import LocalMasterKeys
from sos.cluster.node_tls.local import check_opt_out, open_key_file
from sos.cluster.recovery.directory_checks import check_parts
from sos.config.master_key import MasterKeys
from sos.config.model import Config
from sos.host.storage.disk import SystemDisk
from sos.net.address import Address
from sos.net.binding import open_listener, why_name_is_not_own
from sos.node.core import provisioning_rules as provisioning
from sos.node.core.host_name import identity_to_rename
from sos.node.core.listed_hosts import LastLogin
from sos.node.core.startup import check_formed_settings
from sos.node.drives import growth, returning
from sos.node.drives import layout as rules
from sos.node.drives.files import Inspector, as_created
from sos.node.drives.layout import Finding, Layout, UnusableDrive
from sos.node.drives.settings import (
    check_settings,
    drive_addresses,
    with_recorded_cluster_key,
    with_recorded_listen,
)
from sos.node.startup import launcher
from sos.node.startup.folder_buckets import first_scan_warnings
from sos.node.startup.objections import Objections
from sos.node.supervision.disk_errors import check_disk_errors
from sos.node.supervision.starts import check_conversion_finished


class Preflight:
    """The checks for one data directory, or for the several drives that ``findings`` describes."""

    def __init__(
        self,
        config: Config,
        findings: Mapping[str, Finding],
        inspector: Inspector,
        objections: Objections,
    ) -> None:
        self._findings = findings
        self._inspector = inspector
        self._objections = objections
        self._layout: Layout | None = None
        with objections.noting():
            self._layout = rules.recorded_layout(findings)
        self._config = with_recorded_listen(config, self._layout)

    def check_directories(self, *, may_be_unfinished: bool) -> None:
        """Check the paths. Pass ``may_be_unfinished`` if this start can finish a conversion."""
        if self._findings:
            self._check_drives()
            return
        config = self._config
        if not may_be_unfinished:
            with self._objections.noting():
                check_conversion_finished(config.node.data)
        with self._objections.noting():
            check_disk_errors(config, SystemClock().wall_ms())
        with self._objections.noting():
            launcher.check_drive_record(config)
        with self._objections.noting():
            check_new_flags(config.node)
        with self._objections.noting():
            launcher.check_directory(config.node.data)

    def _check_drives(self) -> None:
        findings = self._findings
        if not any(found.record for found in findings.values()):
            with self._objections.noting():
                rules.check_new_store(findings)
                checked = self._inspector.inspect(findings, launcher.check_directory)
                findings = {path: as_created(path, found) for path, found in checked.items()}
                rules.check_new_store(findings)
        with self._objections.noting():
            check_settings(self._config, self._findings, self._layout)
        self._objections.add(Objections(warnings=rules.redundancy_warnings(findings)))

    def check_ports(
        self, roles: Set[str], flags: Mapping[str, str], is_released: Callable[[int], bool]
    ) -> None:
        """Try to bind each of ``roles``. A port in use passes if ``is_released`` says so."""
        config = self._config
        awaited_hosts = set()
        for address in launcher.own_addresses(config):
            if reason := why_name_is_not_own(address):
                awaited_hosts.add(address.host)
                self._objections.add(Objections(waits=[f"{address.host}: {reason}"]))
        for role, address, purpose in self._ports():
            if role not in roles or address.host in awaited_hosts:
                continue
            with self._objections.noting():
                try:
                    listener = open_listener(
                        address,
                        purpose=purpose,
                        flag=flags.get(role, f"--{role}"),
                        dual_stack_ports=config.dual_stack_ports,
                        only_binds=True,
                    )
                except StartRefused as error:
                    is_in_use = getattr(error.__cause__, "errno", None) == errno.EADDRINUSE
                    if is_in_use and is_released(address.port):
                        continue
                    raise
                with listener:
                    if role == "node":
                        launcher.check_reachable(config, listener)

    def _ports(self) -> Iterator[tuple[str, Address, str]]:
        ports = launcher.public_ports(self._config)
        if not self._findings:
            yield from ports
            return
        yield from (port for port in ports if port[0] not in ("node", "blob"))
        for address in drive_addresses(self._config, len(self._findings)):
            if address.port <= 0xFFFF:  # The check of the settings has refused any other.
                yield "node", address, "a drive"

    def check_store(self) -> Objections:
        """Return what the core will object to once it has opened the store, or formed a new one.

        The catalog on disk may lack the newest entries of its log, so a start that nothing else
        stops leaves these checks to the core.
        """
        found = Objections()
        path = self._config.node.data
        usable: set[str] = set()
        if self._findings:
            read = partial(returning.read_node, open_catalog=open_untouched)
            usable_paths = self._usable_paths(found)
            nodes = self._inspector.ask(usable_paths, read, returning.StoredNode())
            with found.noting():
                returning.check_not_copies(nodes)
                returning.check_not_divided(nodes)
            usable = {node.node for node in nodes.values()}
            newest = returning.newest_roster(nodes.values())
            path = next((path for path, node in nodes.items() if node.roster == newest), path)
        if not found.refusals:
            # LMDB can crash on a corrupt file, and a drive can hang.
            examine = partial(self._examine, usable)
            unread = Objections(warnings=[f"the store in {path} could not be read"])
            found.add(self._inspector.ask([path], examine, unread)[path])
        return found

    def _usable_paths(self, found: Objections) -> list[str]:
        if self._layout is None:
            return [path for path, finding in self._findings.items() if finding.node]
        paths = []
        for path, finding in self._findings.items():
            try:
                rules.identify(self._layout, path, finding, may_grow=True)
                paths.append(path)
            except UnusableDrive as error:
                found.warnings.append(f"{self._layout.given(path)} {error}")
        return paths

    def _examine(self, usable: set[str], path: str) -> Objections:
        found = Objections()
        config = self._config
        if self._findings:
            name = self._findings[path].node_name or config.node.name
            config = replace(config, node=replace(config.node, data=path, name=name))
        cluster_id = b""
        with found.noting():
            directory = self._read_directory(config)
            if directory is not None and isinstance(directory.identity.formation, Formed):
                cluster_id = directory.identity.formation.cluster_id
                with found.noting():
                    check_formed_settings(config, directory)
                with closing(_Catalog.open(path)) as catalog:
                    with found.noting():
                        self._check_node_tls(config, cluster_id, catalog)
                    self._examine_members(config, directory, catalog, usable, found)
                    _examine_catalog(config, directory, catalog, bool(self._findings), found)
        found.warnings += first_scan_warnings(config, cluster_id)
        return found

    def _read_directory(self, config: Config) -> DataDirectory | None:
        """Return None if the node starts empty. Raises: StartRefused."""
        disk = SystemDisk()
        path = config.node.data
        if not os.path.isdir(path):
            return None
        if is_unfinished_restore(disk, path):
            raise StartRefused(unfinished_restore_message(path))
        restored = identity_to_rename(config, disk) if config.hosts else None
        try:
            directory = DataDirectory.read(disk, path, name=(restored or config.node).name)
            if directory is not None and not isinstance(directory.identity.formation, Empty):
                check_parts(directory)
        except StartRefused as error:
            has_peers = self._findings or config.node.join or len(config.node.seeds) > 1
            if error.exit_code == EXIT_DAMAGE and has_peers:  # The peers will rebuild the node.
                return None
            raise
        return directory

    def _check_node_tls(self, config: Config, cluster_id: bytes, catalog: _Catalog) -> None:
        """The key file can be behind the catalog, so both are read. Raises: StartRefused."""
        _, stored = open_key_file(with_recorded_cluster_key(config, self._layout), SystemDisk())
        with catalog.view() as view:
            state = stored.following(cluster_id.hex(), view.get(NODE_TLS, None))
        check_opt_out(state, is_enabled=config.node.tls == "on")

    def _examine_members(
        self,
        config: Config,
        directory: DataDirectory,
        catalog: _Catalog,
        usable: set[str],
        found: Objections,
    ) -> None:
        with catalog.view() as view:
            members = view.members()
            blob_bytes = view.counters().blob_bytes
        nodes = {member.node for member in members}
        with found.noting():
            single_node.check_members(config.node, directory, nodes)
        if self._layout is not None:
            voters = {member.node for member in members if member.role is Role.VOTER}
            if 2 * len(voters & usable) <= len(voters):
                found.waits.append(
                    f"only {len(voters & usable)} of the store's {len(voters)} voting drives "
                    "can be used, which is no majority: mount the others"
                )
        elif others := [path for path in self._findings if path != directory.path]:
            with found.noting():
                growth.check_only_member(directory, nodes)
            with found.noting():
                growth.check_blob_dirs(config, others)
            with found.noting():
                growth.check_space(directory, blob_bytes, others)


class _Catalog(Struct, frozen=True):
    environment: Environment

    @classmethod
    def open(cls, data: str, opener: Callable[[Path], Environment] = open_untouched) -> _Catalog:
        return cls(opener(Path(data, "catalog")))

    def view(self) -> View:
        return View(begin(self.environment), 0)

    def close(self) -> None:
        self.environment.close()


def _examine_catalog(
    config: Config, directory: DataDirectory, catalog: _Catalog, has_drives: bool, found: Objections
) -> None:
    """Raises: StartRefused."""
    wanted = config.provisioning
    assert wanted is not None
    assert isinstance(directory.identity.formation, Formed)
    found.add(_provisioning_warnings(config, catalog))
    with catalog.view() as view:
        member_count = len(view.members())
    wrapper = MasterKeys.of(config.secrets)
    if (keys := LocalMasterKeys(wrapper, catalog)).missing():
        raise StartRefused(keys.describe_missing())
    record = decode_formation(directory.identity.formation.record)
    decisions = provisioning.ProvisioningRules(catalog, record, wrapper)
    with catalog.view() as view:
        found.warnings += decisions.withdrawn_webhooks(view, wanted).values()
    if config.secrets.root_access_key and config.secrets.root_secret_key:
        login = LastLogin(config) if config.hosts else None
        may_change = provisioning.may_change_root(config, member_count, has_drives=has_drives)
        if warning := decisions.judge_root(config, login, may_change=may_change).value:
            found.warnings.append(warning)


def _provisioning_warnings(config: Config, catalog: _Catalog) -> Objections:
    wanted = config.provisioning
    assert wanted is not None
    with catalog.view() as view:
        is_ignored = provisioning.ignores_issuers(view, wanted, is_new_cluster=False)
    return Objections(
        warnings=asyncio.run(
            provisioning.unchanged_buckets(catalog, wanted, SystemClock().wall_ms())
        ),
        ignored=[provisioning.ISSUERS_IGNORED] if is_ignored else [],
    )


def check_like(config: Config, trial: Path) -> Objections:
    """Return the warnings that a start would give on a store like the running store ``trial``."""
    with closing(_Catalog.open(str(trial), open_for_inspection)) as catalog:
        found = _provisioning_warnings(config, catalog)
    found.warnings += first_scan_warnings(config, b"")
    return found

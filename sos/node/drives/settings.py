"""Checks the settings of a machine with several drives, and derives those of each drive's node."""

import os
from collections.abc import Collection, Mapping, Sequence
from copy import replace
from itertools import combinations
from typing import Final

from sos.base.errors import ConfigProblems
from sos.base.limits import EPHEMERAL_PORTS
from sos.base.text.text_input import trim
from sos.cluster.bootstrap.formation_rules import Phase
from sos.config.assembly import NODE_PORT_DEFAULT
from sos.config.data_path import check_data_path
from sos.config.https_files import HttpsFiles
from sos.config.model import SETTINGS, Config, DriveConfig
from sos.config.parsers import Seed
from sos.host.platform import needs_supervisor
from sos.net.address import Address, is_loopback, parse_address
from sos.node.drives.layout import Finding, Layout, single_node

PORTS_PER_DRIVE: Final = 3  # node, blob and admin


def absolute_paths(arguments: Sequence[str]) -> list[str]:
    """Normalize the paths without touching a drive. Raises: ConfigProblems."""
    for text in map(trim, arguments):
        if not text or not text.isprintable() or "://" in text:
            raise ConfigProblems([f"{text!r} is not the path of a local drive"])
    paths = [os.path.abspath(os.path.expanduser(trim(text))) for text in arguments]
    _check_distinct([(path, path) for path in paths])
    return paths


def _check_distinct(paths: Sequence[tuple[str, str]]) -> None:
    """Raise ConfigProblems if two paths overlap.

    Each pair has a path as it was given, and the directory that it leads to.
    """
    for (first, first_real), (second, second_real) in combinations(paths, 2):
        if os.path.commonpath((first_real, second_real)) in (first_real, second_real):
            raise ConfigProblems([f"{first} and {second} overlap: give each drive once"])


def with_recorded_cluster_key(config: Config, layout: Layout | None) -> Config:
    """Give ``config`` the key that the store has generated, unless the settings name one."""
    if layout is None or config.secrets.cluster_key:
        return config
    return replace(config, secrets=replace(config.secrets, cluster_key=layout.cluster_key))


def with_recorded_listen(config: Config, layout: Layout | None) -> Config:
    """Replace the default --listen with the one that the drives were set up with."""
    node = config.node
    default = Address(host="127.0.0.1", port=NODE_PORT_DEFAULT)
    if layout is None or (node.listen, node.blob_listen) != (default, _address(config, 0, 1)):
        return config
    listen = parse_address(layout.listen)
    seeds = tuple(replace(seed, address=listen) for seed in node.seeds)
    blob_listen = replace(listen, port=listen.port + 1)
    node = replace(node, listen=listen, address=listen, seeds=seeds, blob_listen=blob_listen)
    return replace(config, node=node)


def check_settings(config: Config, findings: Mapping[str, Finding], layout: Layout | None) -> None:
    """Raise ConfigProblems for settings that cannot apply to several drives."""
    if config.node.single_process:
        raise ConfigProblems([needs_supervisor("a store on several drives")])
    _check_distinct([(path, found.real_path or path) for path, found in findings.items()])
    node = config.node
    is_growing = layout is None and single_node(findings) is not None
    first_name = layout.first_name if layout else findings[node.data].node_name
    is_given = {
        "--seeds": len(node.seeds) > 1,
        "--join": node.join,
        "--zone": node.zone,
        "--name": node.name not in ("n1", first_name, findings[node.data].node_name),
        "--blob-dir": node.blob_dirs and not first_name,
        "--membership-admit manual": is_growing and config.membership.admit == "manual",
        "--blob-listen": node.blob_listen != _address(config, 0, 1),
        "--listen beyond loopback": not is_loopback(str(node.listen)),
    }
    problems = [
        f"{flag} cannot be combined with several drives, which form a cluster of their own: "
        "leave it out. In a cluster of machines, give one directory and a --blob-dir for each drive"
        for flag, given in is_given.items()
        if given
    ]
    if is_growing and len(findings) == 2 and not node.allow_two_drives:
        problems.append(
            "with two drives, reads and writes stop if either fails: give a third path, or accept "
            "that with `--allow-two-drives true` (SOS_ALLOW_TWO_DRIVES=true)"
        )
    recorded_paths = [drive.path for drive in layout.drives] if layout else []
    count = len({*findings, *recorded_paths})
    ports = range(node.listen.port, node.listen.port + count * PORTS_PER_DRIVE)
    taken = (config.s3.listen.port, config.admin.listen.port, min(EPHEMERAL_PORTS), 65536)
    if any(port in ports for port in taken):
        problems.append(
            f"the drives need the ports {ports[0]} to {ports[-1]}, which must exclude the S3 port, "
            "the admin port and 32768-60999: change those ports or --listen"
        )
    if config.s3.website and config.s3.website.port in ports:
        problems.append(f"the drives need the ports {ports[0]} to {ports[-1]}: change --website")
    if layout is None:
        problems += (problem for path in findings for problem in check_data_path(path, ())[0])
    elif layout.listen != str(node.listen):
        problems.append(f"these drives were set up with --listen {layout.listen}: give no other")
    elif not (layout.cluster_key or config.secrets.cluster_key):
        problems.append("these drives need their SOS_CLUSTER_KEY or --cluster-key-file")
    if problems := problems + _files_on_drives(config, list(findings)):
        raise ConfigProblems(problems)


def _files_on_drives(config: Config, paths: Sequence[str]) -> list[str]:
    own = (config.node.data, HttpsFiles.of(config.node.data).server)
    files = {
        setting.option.flag: setting.value_in(config)
        for setting in SETTINGS
        if setting.option.format.is_path
    }
    return [
        f"{flag} {file} would be lost with the drive {path}: keep the file elsewhere"
        for flag, file in files.items()
        for path in paths
        if file and file not in own and os.path.abspath(str(file)).startswith(f"{path}/")
    ]


def _address(config: Config, index: int, offset: int = 0) -> Address:
    first = config.node.listen
    return Address(host=first.host, port=first.port + index * PORTS_PER_DRIVE + offset)


def drive_ports(config: Config, index: int) -> range:
    return range(_address(config, index).port, _address(config, index + 1).port)


def drive_addresses(config: Config, count: int) -> list[Address]:
    return [_address(config, 0, offset) for offset in range(count * PORTS_PER_DRIVE)]


def drive_config(
    config: Config,
    layout: Layout,
    index: int,
    phase: Phase,
    *,
    count: int,
    has_banner: bool,
    retired: Collection[str] = (),
) -> Config:
    """Return the configuration of one of ``count`` drives."""
    path = layout.drives[index].path
    address = _address(config, index)
    peers = [
        Seed(name=layout.name_of(i), address=_address(config, i)) for i in range(len(layout.drives))
    ]
    # Once the store is formed, its nodes get --join instead of seeds. A node without seeds never
    # forms a cluster, so founders that were emptied cannot start a second, empty store.
    is_founding = index < layout.founders and (phase is Phase.PREPARED or not layout.is_formed)
    older_count = sum(peer.name not in retired for peer in peers[:index])
    is_voter = index < layout.founders or older_count < 3
    node = replace(
        config.node,
        data=path,
        name=layout.name_of(index),
        blob_dirs=() if index else config.node.blob_dirs,
        seeds=tuple(peers[: layout.founders]) if is_founding else (),
        join=()
        if is_founding
        else tuple(peer.address for peer in peers if peer.address != address),
        role="voter" if is_voter else "storage",
        listen=address,
        address=address,
        blob_listen=_address(config, index, 1),
        gateways=-(-config.node.gateways // count),
        memory_bytes=config.node.memory_bytes // count,
    )
    s3 = config.s3
    admin = config.admin
    generated = HttpsFiles.of(config.node.data).server
    own = HttpsFiles.of(path).server
    return replace(
        with_recorded_cluster_key(config, layout),
        node=node,
        s3=replace(s3, tls_cert=own, tls_key=own) if s3.tls_cert == generated else s3,
        admin=replace(admin, tls_cert=own, tls_key=own) if admin.tls_cert == generated else admin,
        warnings=(),
        drive=DriveConfig(
            index=index, count=count, admin=_address(config, index, 2), has_banner=has_banner
        ),
    )

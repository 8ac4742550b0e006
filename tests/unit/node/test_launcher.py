"""The checks of ports and the data directory before a node starts."""

import socket
import subprocess
import threading
from pathlib import Path

import pytest

from sos.base.errors import StartRefused
from sos.config.loader import load
from sos.net.address import Address
from sos.net.binding import open_listener
from sos.node.startup.launcher import SystemLauncher
from tests.support.cluster.nodes import free_ports
from tests.support.faults.capabilities import needs


def test_port_held_by_the_previous_process_is_waited_for() -> None:
    """Otherwise a node that is restarted right after a kill would fail on its own old port."""
    last_self = socket.create_server(("127.0.0.1", 0))
    address = Address(host="127.0.0.1", port=last_self.getsockname()[1])
    with pytest.raises(StartRefused, match="Address already in use"):
        open_listener(address, purpose="S3", flag="--s3")

    dying = threading.Timer(0.1, last_self.close)
    dying.start()
    with open_listener(address, purpose="S3", flag="--s3", patience_s=30) as listener:
        assert listener.getsockname()[1] == address.port
    dying.join()


def _resolve(monkeypatch: pytest.MonkeyPatch, ip: str) -> None:
    look_up = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *rest: look_up(ip, *rest))


@pytest.mark.skipif(not Path("/proc/net/if_inet6").exists(), reason="no IPv6")
def test_ipv6_only_name_can_be_bound(monkeypatch: pytest.MonkeyPatch) -> None:
    """Peers can dial such a name, so the node must be able to bind it."""
    _resolve(monkeypatch, "::")
    with open_listener(Address(host="six", port=0), purpose="S3", flag="--s3") as listener:
        assert listener.family == socket.AF_INET6


def _launcher(data: Path, host: str) -> SystemLauncher:
    (port,) = free_ports(1, in_a_row=2)
    s3, admin = (f"127.0.0.1:{other}" for other in free_ports(2, beside=[port]))
    flags = {"data": str(data), "name": "n1", "seeds": f"n1={host}:{port},n2=other:7000"}
    environment = {"SOS_CLUSTER_KEY": "k" * 32, "SOS_S3": s3, "SOS_ADMIN": admin}
    return SystemLauncher(load(flags, environment=environment))


def test_a_name_that_only_this_machine_reaches_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Debian's /etc/hosts maps the host name to loopback, where no peer could connect."""
    _resolve(monkeypatch, "127.0.1.1")
    with pytest.raises(StartRefused, match=r"host1 is 127\.0\.1\.1 here"):
        _launcher(tmp_path, "host1").open()


def test_a_part_on_another_disk_is_refused(tmp_path: Path) -> None:
    """Its free space is not monitored, and without that disk the node would rebuild onto this
    one.
    """
    (tmp_path / "blobs").symlink_to("/mnt/large")
    with pytest.raises(StartRefused, match="blobs is a link or a mount point"):
        _launcher(tmp_path, "127.0.0.1").open()


@needs("tmpfs")
def test_a_part_that_is_mounted_from_the_same_disk_is_refused(tmp_path: Path) -> None:
    """A mount point cannot be renamed, so it could not be quarantined."""
    part = tmp_path / "blobs"
    part.mkdir()
    subprocess.run(["mount", "--bind", part, part], check=True)
    try:
        with pytest.raises(StartRefused, match="blobs is a link or a mount point"):
            _launcher(tmp_path, "127.0.0.1").open()
    finally:
        subprocess.run(["umount", "--lazy", part], check=True)

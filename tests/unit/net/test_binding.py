"""A node binds an address that its peers can reach, and waits until its name has one."""

import os
import signal
import socket

import pytest

from sos.base.errors import StartRefused
from sos.config.loader import load
from sos.net import binding
from sos.net.address import Address
from sos.net.binding import open_listener
from sos.node.startup.launcher import SystemLauncher
from tests.support.cluster.nodes import free_ports

FOREIGN_IP = "192.0.2.1"  # TEST-NET-1: only bound, never dialed


def answer(monkeypatch, *answers):
    """Each look-up of "pod" gives the next list of addresses; the last one repeats."""
    look_up, pending = socket.getaddrinfo, list(answers)

    def getaddrinfo(host, *rest):
        if host != "pod":
            return look_up(host, *rest)
        ips = pending.pop(0) if len(pending) > 1 else pending[0]
        if not ips:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [row for ip in ips for row in look_up(ip, *rest)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


def launcher(data, **flags):
    (port,) = free_ports(1, in_a_row=2)
    s3, admin = (f"127.0.0.1:{other}" for other in free_ports(2, beside=[port]))
    given = {"data": str(data), "name": "n1", "seeds": f"n1=pod:{port}", "s3": s3, "admin": admin}
    given |= {flag: text.format(port=port) for flag, text in flags.items()}
    return SystemLauncher(load(given, environment={})), port


def test_node_waits_until_its_name_is_an_address_of_this_machine(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(binding, "LOOKUP_INTERVAL_S", 0)
    answer(monkeypatch, [], [], [FOREIGN_IP], ["127.0.0.1"])
    node, port = launcher(tmp_path)
    node.open()
    socket.create_connection(("127.0.0.1", port)).close()
    node.close()
    assert capsys.readouterr().err.count("node.name.waiting") == 1


def test_sigterm_ends_the_wait_and_leaves_nothing(tmp_path, monkeypatch):
    answer(monkeypatch, [])
    monkeypatch.setattr(binding.time, "sleep", lambda _: signal.raise_signal(signal.SIGTERM))
    handler = signal.getsignal(signal.SIGTERM)
    with pytest.raises(SystemExit) as ended:
        launcher(tmp_path / "data")[0].open()
    assert ended.value.code == 0
    assert os.listdir(tmp_path) == []
    assert signal.getsignal(signal.SIGTERM) == handler


def test_another_unknown_name_is_refused_at_once(tmp_path, monkeypatch):
    answer(monkeypatch, [])
    with pytest.raises(StartRefused, match="--s3 pod:9000: the host is not known"):
        launcher(tmp_path, seeds="n1=127.0.0.1:{port}", s3="pod:9000")[0].open()


def test_name_with_several_addresses_binds_the_local_one(monkeypatch):
    answer(monkeypatch, [FOREIGN_IP, "127.0.0.1"])
    with open_listener(Address(host="pod", port=0), purpose="S3", flag="--s3") as listener:
        assert listener.getsockname()[0] == "127.0.0.1"


@pytest.mark.parametrize(
    ("ips", "host"), [(["::1"], "::"), (["::1", "127.0.0.1"], "0.0.0.0"), ([], "0.0.0.0")]
)
def test_wildcard_follows_an_ipv6_only_name(ips, host, monkeypatch):
    answer(monkeypatch, ips)
    listen, own = Address(host="0.0.0.0", port=7000), Address(host="pod", port=7000)
    assert binding.reachable_wildcard(listen, own).host == host

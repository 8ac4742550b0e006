"""The node that each host derives from the URLs of `sos minio server`."""

import socket
import sys

import pytest
from click.testing import CliRunner

from sos.base.errors import ConfigProblems
from sos.cli.commands import sos
from tests.support.cluster.nodes import free_ports
from tests.support.s3 import minio_configuration
from tests.support.s3.tls import make_certificate

configure = minio_configuration.configure
_no_inherited_settings = minio_configuration.no_inherited_settings


@pytest.fixture(autouse=True)
def dns(monkeypatch):
    """The only names that resolve."""
    names = {"minio2": "127.0.0.2", "127.0.0.2": "127.0.0.2"}

    def look_up(host, port, *_):
        if host not in names:
            raise socket.gaierror(socket.EAI_NONAME, "unknown")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (names[host], port))]

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    return names


def test_urls_become_seeds_and_disks(configure, tmp_path):
    config = configure("server", VOLUMES=f"http://minio{{1...4}}:7000{tmp_path}/d{{1...2}}")
    node = config.node
    assert (node.name, node.data) == ("minio2", f"{tmp_path}/d1")
    assert node.blob_dirs == (f"{tmp_path}/d1/blobs", f"{tmp_path}/d2/blobs")
    assert [str(seed.address) for seed in node.seeds] == [f"minio{n}:9300" for n in "1234"]
    assert (str(node.listen), config.s3.listen.port) == ("0.0.0.0:9300", 7000)
    assert any("node ports depend" in text for text in config.warnings)


def test_a_host_of_a_later_pool_joins_to_store(configure, tmp_path):
    long = "pool-with-a-long-name-of-its-own-{0...15}.minio.svc.cluster.local"
    config = configure(f"server http://{long}/d{{1...8}} http://minio{{1...4}}{tmp_path}/d")
    assert (config.node.role, config.node.seeds, len(config.node.join)) == ("storage", (), 5)
    assert len({host.name for host in config.hosts if len(host.name) <= 32}) == 20


def test_a_host_waits_for_its_name(configure, tmp_path, dns, monkeypatch):
    monkeypatch.setattr("time.sleep", lambda _: dns.update(late3="127.0.0.3"))
    assert configure(f"server http://late{{1...4}}{tmp_path}/d").node.name == "late3"


@pytest.mark.skipif(sys.platform != "linux", reason="a plan needs Linux")
@pytest.mark.parametrize("has_volume", [True, False])
def test_a_plan_does_not_wait_for_its_name(tmp_path, has_volume):
    if has_volume:
        (tmp_path / "d/.minio.sys").mkdir(parents=True)
    ports = free_ports(3)
    variables = {f"MINIO_{name}": text for name, text in minio_configuration.ROOT.items()}
    variables |= {"SOS_ADMIN": f"127.0.0.2:{ports[0]}", "SOS_LISTEN": f"127.0.0.2:{ports[1]}"}
    line = f"minio plan http://late{{1...4}}:{ports[2]}{tmp_path}/d --address 127.0.0.2:{ports[2]}"
    result = CliRunner().invoke(sos, line, env=variables, catch_exceptions=False)
    assert result.exit_code == 2
    assert "no URL leads to this machine (late1: the name does not resolve" in result.stdout
    assert "`sos import --from" in result.stdout


def test_the_address_chooses_among_local_hosts(configure, tmp_path, dns):
    dns["minio1"] = "127.0.0.1"
    line = f"server http://minio{{1...2}}{tmp_path}/d"
    with pytest.raises(ConfigProblems, match="give one of them as --address"):
        configure(line)
    assert str(configure(f"{line} --address 127.0.0.2:7000").node.listen) == "minio2:9300"


def test_one_host_is_a_local_store(configure, tmp_path):
    config = configure(f"server http://minio2:7000{tmp_path}/d")
    assert (config.hosts, config.node.data, config.s3.listen.port) == ((), f"{tmp_path}/d", 7000)


def test_the_scheme_must_match_the_certificates(configure, tmp_path):
    rest = f"://minio{{1...4}}{tmp_path}/d -S ."
    with pytest.raises(ConfigProblems, match="https:// URLs need"):
        configure(f"server https{rest}")
    for name, path in zip(("public.crt", "private.key"), make_certificate(tmp_path), strict=True):
        (tmp_path / name).symlink_to(path)
    assert configure(f"server https{rest}").s3.tls_cert
    with pytest.raises(ConfigProblems, match="give https:// URLs"):
        configure(f"server http{rest}")


def test_minios_volume_is_refused_unchanged(configure, tmp_path):
    (tmp_path / "d2/.minio.sys").mkdir(parents=True)
    with pytest.raises(ConfigProblems, match=r"sos import --from DIR.*--from URL"):
        configure(f"server http://minio{{1...4}}{tmp_path}/d{{1...2}}")
    assert sorted(path.name for path in tmp_path.rglob("*")) == [".minio.sys", "d2"]


@pytest.mark.parametrize(
    ("urls", "message"),
    [
        ("http://minio2/d /e", "only directories"),
        ("http://minio2/d https://minio3/d", "only https"),
        ("ftp://minio2/d", "expected"),
        ("http://minio2/d http://MINIO2:9000/d/", "twice"),
        ("http://minio2:99999/d", "port from 1"),
        ("http://0.0.0.0/d", "other hosts reach"),
        ("http://minio{1...65}/d", "too many hosts"),
        ("http://minio{1...999999}/d{1...999999}", "too many drives"),
        ("http://minio{1...4}:7000/d --address :7001", "no URL has this port"),
    ],
)
def test_bad_urls_are_refused(configure, urls, message):
    with pytest.raises(ConfigProblems, match=message):
        configure(f"server {urls}")

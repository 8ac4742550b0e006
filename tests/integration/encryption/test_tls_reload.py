"""A running node reloads the S3 port's certificate files when they change."""

import asyncio
import os
import resource
import shutil
import signal
import ssl
from collections.abc import Iterator
from pathlib import Path

import pytest

from sos.base.timing.clock import SystemClock
from sos.net.tls import Certificate, CertificateWarnings
from tests.support.clock import ManualClock
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import until
from tests.support.s3.raw_client import Credentials, RawClient
from tests.support.s3.tls import make_certificate


def certificate_of(port: int) -> bytes:
    """Return the certificate that a new handshake receives."""
    return ssl.get_server_certificate(("127.0.0.1", port), timeout=10).encode()


@pytest.fixture
def pairs(tmp_path: Path) -> tuple[Path, list[tuple[Path, Path]]]:
    """The directory with the served certificate.pem and key.pem, and two pairs to install there."""
    made = []
    for name in ("one", "two"):
        (tmp_path / name).mkdir()
        made.append(make_certificate(tmp_path / name))
    served = tmp_path / "served"
    served.mkdir()
    put(served, made[0])
    return served, made


def put(served: Path, pair: tuple[Path, Path]) -> None:
    """Install a pair by renaming, as certificate renewal tools do."""
    for path, name in zip(pair, ("certificate.pem", "key.pem"), strict=True):
        shutil.copy(path, served / "new")
        (served / "new").rename(served / name)


@pytest.fixture
def cluster(tmp_path: Path, pairs: tuple[Path, list[tuple[Path, Path]]]) -> Iterator[Cluster]:
    """A single node that serves the first pair."""
    served, _ = pairs
    flags = [f"--s3-tls-cert={served}/certificate.pem", f"--s3-tls-key={served}/key.pem"]
    with Cluster(tmp_path / "cluster", count=1, flags=flags) as cluster:
        cluster.start()
        yield cluster


def test_new_files_are_served_and_nothing_is_dropped(
    cluster: Cluster, pairs: tuple[Path, list[tuple[Path, Path]]]
) -> None:
    """New handshakes get the new certificate, connections stay, and bad files are ignored."""
    served, (one, two) = pairs
    (node,) = cluster.nodes
    trusted = ssl.create_default_context(cafile=str(one[0]))
    credentials = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
    first = certificate_of(node.s3_port)
    assert first.split() == one[0].read_bytes().split()
    with RawClient("127.0.0.1", node.s3_port, credentials, tls=trusted) as client:
        assert client.request("PUT", "/bucket").status == 200
        put(served, two)
        until(
            lambda: certificate_of(node.s3_port) != first,
            "the new certificate is served",
            deadline_s=15,
        )
        assert certificate_of(node.s3_port).split() == two[0].read_bytes().split()
        assert client.request("PUT", "/bucket/k", body=b"x").status == 200

        put(served, (one[0], two[1]))  # The certificate and the key do not match.
        until(
            lambda: b"s3.tls.kept" in node.log_path.read_bytes(),
            "the unusable pair is logged",
            deadline_s=15,
        )
        assert certificate_of(node.s3_port).split() == two[0].read_bytes().split()
        assert client.request("GET", "/bucket/k").body == b"x"
        until(lambda: "fix these files" in str(node.status()), "the status has a warning", 15)

        put(served, one)
        until(
            lambda: certificate_of(node.s3_port).split() == one[0].read_bytes().split(),
            "a good pair is served again",
            deadline_s=15,
        )
        assert client.request("GET", "/bucket/k").body == b"x"


def test_a_gateway_that_starts_during_a_renewal_waits(
    cluster: Cluster, pairs: tuple[Path, list[tuple[Path, Path]]]
) -> None:
    """Exiting would stop the node and cost the cluster a voter. The kill is logged and counted."""
    served, (one, two) = pairs
    (node,) = cluster.nodes
    put(served, (one[0], two[1]))

    os.kill(node.children()["gateway-0"], signal.SIGKILL)

    until(lambda: "s3.tls.awaited" in node.log_path.read_text(), "the new gateway waits", 15)
    assert "gateway 0 of n1 was killed" in node.log_path.read_text()
    assert 'sos_gateways_lost_total{process="core"} 1.0' in node.admin("/metrics")[1]
    put(served, two)
    cluster.wait_ready()
    assert certificate_of(node.s3_port).split() == two[0].read_bytes().split()


@pytest.mark.parametrize(("hours", "fragment"), [(18, None), (20, "ends at"), (25, "ended at")])
def test_warning_in_the_last_tenth_of_a_certificates_lifetime(
    tmp_path: Path, hours: int, fragment: str | None
) -> None:
    """The test certificate is valid from a day ago until a day from now."""
    certificate, key = make_certificate(tmp_path)
    clock = ManualClock(wall_ms=SystemClock().wall_ms() + hours * 3_600_000)

    warnings = CertificateWarnings(str(certificate), str(key), clock).warnings()

    assert warnings == [] if fragment is None else fragment in warnings[0]


def test_files_that_could_not_be_opened_are_tried_again(tmp_path: Path) -> None:
    """A renewal that coincides with a shortage of file descriptors must still take effect."""
    certificate = Certificate(*map(str, make_certificate(tmp_path)))

    async def scenario() -> None:
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
        try:
            watching = asyncio.create_task(certificate.watch())
            context = asyncio.create_task(certificate.context())
            await asyncio.sleep(0)
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        assert not context.done()
        await asyncio.wait_for(context, 15)
        watching.cancel()

    asyncio.run(scenario())

r"""Fixtures that select the endpoints for the compatibility suite.

By default, each test runs against an in-process endpoint over HTTP, the same over TLS, and a
single-process node. On Linux it also runs against a cluster of three real nodes, and a node on the
stand-in for macOS. To test other endpoints, give their URLs::

    SOS_COMPAT_ENDPOINTS=http://127.0.0.1:9000,http://127.0.0.1:9001 \
    SOS_COMPAT_ACCESS_KEY=... SOS_COMPAT_SECRET_KEY=... pytest tests/compat

Several URLs are used round-robin: each new raw client and each boto3 call takes the next URL.
"""

import os
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import boto3
import pytest
from botocore.config import Config

from sos.host.platform import can_supervise
from sos.net.tls import tls_context
from tests.support.cluster.fork_server import FORK_SERVERS
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.platforms.macos import MacOs
from tests.support.s3 import endpoint as s3_single
from tests.support.s3.compat_site import RoundRobinClient, Site
from tests.support.s3.raw_client import Credentials
from tests.support.s3.tls import make_certificate

ENDPOINTS = os.environ.get("SOS_COMPAT_ENDPOINTS", "")


def _modes() -> list[str]:
    if ENDPOINTS:
        return ["given"]
    return ["http", "tls", "single", *(("cluster", "macos") if can_supervise() else ())]


def _real_nodes(mode: str, data: Path) -> Cluster:
    if mode == "cluster":
        return Cluster(data)
    if mode == "single":
        return Cluster(data, count=1, flags=["--single-process"])
    return MacOs(data).node()


@pytest.fixture(scope="session", params=_modes())
def site(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Site]:
    if request.param == "given":
        yield Site(
            urls=ENDPOINTS.split(","),
            credentials=Credentials(
                access_key=os.environ["SOS_COMPAT_ACCESS_KEY"],
                secret_key=os.environ["SOS_COMPAT_SECRET_KEY"],
            ),
        )
        return
    data = tmp_path_factory.mktemp("site")
    if request.param in ("single", "cluster", "macos"):
        with _real_nodes(request.param, data) as cluster:
            with FORK_SERVERS.used():
                cluster.start()
            yield Site(
                urls=[node.endpoint for node in cluster.nodes],
                credentials=Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY),
            )
        return
    credentials = Credentials(access_key=s3_single.ACCESS_KEY, secret_key=s3_single.SECRET_KEY)
    if request.param == "http":
        with s3_single.serve(data) as endpoint:
            url = f"http://127.0.0.1:{endpoint.port}"
            yield Site(urls=[url], credentials=credentials, inside=endpoint)
        return
    certificate, key = make_certificate(data)
    server_tls = tls_context(str(certificate), str(key))
    client_tls = ssl.create_default_context(cafile=str(certificate))
    with s3_single.serve(data / "node", tls=server_tls) as endpoint:
        yield Site(
            urls=[f"https://127.0.0.1:{endpoint.port}"],
            credentials=credentials,
            client_tls=client_tls,
            certificate=certificate,
            inside=endpoint,
        )


@pytest.fixture
def bucket(site: Site) -> str:
    return site.new_bucket()


@pytest.fixture(scope="module")
def boto3_clients(site: Site) -> Iterator[list[Any]]:
    """One client per endpoint, shared by a module because creating a client is slow."""
    config = Config(
        signature_version="s3v4",
        s3={"addressing_style": "path"},
        retries={"max_attempts": 0},
        max_pool_connections=20,
    )
    clients = [
        boto3.client(
            "s3",
            endpoint_url=url,
            aws_access_key_id=site.credentials.access_key,
            aws_secret_access_key=site.credentials.secret_key,
            region_name=site.credentials.region,
            verify=str(site.certificate) if site.certificate else True,
            config=config,
        )
        for url in site.urls
    ]
    yield clients
    for client in clients:
        client.close()


@pytest.fixture
def s3(boto3_clients: list[Any]) -> RoundRobinClient:
    return RoundRobinClient(boto3_clients)

"""The pytest fixtures ``sos_s3`` and ``sos_cluster``.

pytest loads this module in every run, so the fixtures import what they need only when they run.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from sos.testing._cluster import Cluster
    from sos.testing._shared_node import SharedNode


@pytest.fixture(scope="session")
def _sos_shared_node() -> Iterator[SharedNode]:
    """One node for this process. Each pytest-xdist worker therefore has its own."""
    from sos.testing._clients import BOTO3_ADVICE, has_boto3

    if not has_boto3():
        pytest.fail(BOTO3_ADVICE, pytrace=False)
    from sos.testing._cluster import Cluster
    from sos.testing._shared_node import SharedNode

    with Cluster(nodes=1) as cluster:
        yield SharedNode(cluster)


@pytest.fixture
def sos_s3(_sos_shared_node: SharedNode, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """A boto3 client of a shared SOS node without buckets. AWS_* variables point at the node."""
    _sos_shared_node.empty()
    # The test's own ``monkeypatch`` undoes all changes to a variable in the right order.
    _sos_shared_node.redirect_sdks(monkeypatch)
    with closing(_sos_shared_node.cluster.client()) as client:
        yield client


@pytest.fixture
def sos_cluster() -> Iterator[Cluster]:
    """A new, running ``sos.testing.Cluster`` of three nodes."""
    from sos.testing._cluster import Cluster

    with Cluster(nodes=3) as cluster:
        yield cluster

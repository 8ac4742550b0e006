from contextlib import closing

import pytest

from tests.support.faults.netns import NetworkNamespace


@pytest.fixture(scope="module", autouse=True)
def _only_loopback():
    """Applications get their default ports, and cannot reach other machines."""
    with closing(NetworkNamespace()) as namespace, namespace.entered():
        yield

"""The ports that tests give to their servers."""

import pytest

from tests.support.cluster.nodes import free_ports


def test_the_port_that_minio_refuses_is_never_drawn(monkeypatch):
    monkeypatch.setenv("SOS_TEST_PORTS", "13333-13334")  # The last port is not drawn.

    with pytest.raises(OSError, match="too few ports"):
        free_ports(1)

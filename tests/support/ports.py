"""The range of ports that a test run may use."""

import os

# With MINIO_BROWSER=off, MinIO takes this port for that of its console, and refuses to start.
REFUSED_BY_MINIO = 13333


def own_ports() -> tuple[int, int]:
    """Return the first and last port that this test run may use.

    ``SOS_TEST_PORTS=FIRST-LAST`` narrows the range, so that parallel runs never pick the same port.
    """
    first, _, last = os.environ.get("SOS_TEST_PORTS", "10000-32760").partition("-")
    return int(first), int(last)


def split_ports(count: int) -> list[str]:
    """Divide this run's ports into ``count`` disjoint values for ``SOS_TEST_PORTS``."""
    first, last = own_ports()
    size = (last - first + 1) // count
    return [f"{first + size * job}-{first + size * (job + 1) - 1}" for job in range(count)]

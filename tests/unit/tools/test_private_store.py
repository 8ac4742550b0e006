"""The store of a restore or a conversion can listen on the ports that were chosen for it."""

import socket

import pytest

from sos.net.binding import open_listener
from sos.tools.movers.private_store import private_addresses


def test_another_program_cannot_take_a_port_before_the_store_listens():
    with private_addresses() as addresses:
        assert len(set(addresses)) == 2
        for address in addresses:
            with socket.socket() as client, pytest.raises(OSError, match="in use"):
                client.bind((address.host, address.port))
            with open_listener(address, purpose="S3", flag="--s3"):
                socket.create_connection((address.host, address.port), timeout=5).close()

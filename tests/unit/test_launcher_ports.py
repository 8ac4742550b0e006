"""The ports of a node, before anything is started."""

from __future__ import annotations

import socket
import threading

import pytest

from sos.config import Address
from sos.errors import StartRefused
from sos.launcher import open_listener


def test_a_port_that_the_last_self_still_holds_is_waited_for() -> None:
    """Else a node that was killed and started again at once would stay down: a taken port is the user's to mend."""
    last_self = socket.create_server(("127.0.0.1", 0))
    address = Address(host="127.0.0.1", port=last_self.getsockname()[1])
    with pytest.raises(StartRefused, match="Address already in use"):
        open_listener(address, purpose="S3", flag="--s3")

    dying = threading.Timer(0.1, last_self.close)
    dying.start()
    with open_listener(address, purpose="S3", flag="--s3", patience_s=30) as listener:
        assert listener.getsockname()[1] == address.port
    dying.join()

"""What the admin listener answers, without its socket."""

from __future__ import annotations

import asyncio
import json
import socket
from typing import cast

import pytest

from sos.admin.http import Request
from sos.admin.server import AdminHandler, AdminServer
from sos.clock import ManualClock


class Starting:
    """A core that does not belong to a cluster yet, or not again."""

    def root_secret_key(self) -> str | None:
        return None


@pytest.mark.parametrize("path", ["/member", "/scrub", "/keys"])
def test_a_node_that_does_not_know_the_root_key_yet_is_asked_again(path: str) -> None:
    """Issue 5.2: a change goes on although the node that was asked lost its disk; 403 would end the command."""
    with socket.socket() as unused:
        server = AdminServer(
            cast(AdminHandler, Starting()), listener=unused, clock=ManualClock(wall_ms=0)
        )
        request = Request(method="POST", path=path, headers={}, body=b"{}")
        answer = asyncio.run(server._serve(request))
    assert answer.status == 503
    assert b"does not belong to a cluster yet" in answer.body
    assert json.loads(answer.body)["needs_person"]

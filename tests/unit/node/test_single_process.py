"""The private channels, settings and error handling of a node in one process."""

import select

import pytest

from sos.base.errors import StartRefused
from sos.cluster.bootstrap import single_node
from sos.config.loader import load
from sos.net.in_process import InProcessListener
from sos.node.core.lifecycle import is_core_error
from sos.s3.tracer import Tracer


def test_listener_accepts_each_dialled_connection_and_refuses_once_closed():
    with InProcessListener() as listener, listener.dial() as first, listener.dial() as second:
        for client, text in ((first, b"1"), (second, b"2")):
            client.send(text)
            assert select.select([listener], [], [], 30)[0]
            with listener.accept()[0] as server:
                server.settimeout(30)
                assert server.recv(9) == text
        with pytest.raises(BlockingIOError):
            listener.accept()
    with pytest.raises(ConnectionRefusedError):
        listener.dial()


@pytest.mark.parametrize(
    "flags", [{"seeds": "n1=a:7000,n2=b:7000"}, {"join": "a:7000"}, {"gateways": "2"}]
)
def test_settings_that_need_the_supervisor_are_refused(tmp_path, flags):
    with pytest.raises(StartRefused, match=r"needs (the normal mode|Linux)") as refused:
        load({"data": str(tmp_path), **flags}, environment={"SOS_SINGLE_PROCESS": "true"})
    assert len(refused.value.problems) == 1


def test_only_the_cores_uncaught_errors_are_fatal():
    with pytest.raises(AttributeError) as in_core:
        single_node.listen_duration_s(None)
    with pytest.raises(AttributeError) as in_gateway:
        Tracer(None, None, gateway=0, gateway_count=1).answer(None)
    assert is_core_error(in_core.value)
    assert not is_core_error(in_gateway.value)

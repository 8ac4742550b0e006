"""`sos rejoin` checks whether the other members are serving."""

import socket
import threading

from sos.catalog.schema.model import Member
from sos.cli.offline.rejoin import is_served_by
from sos.raft.member_list import MemberList


def _member(name: str, listener: socket.socket) -> Member:
    s3_address = f"127.0.0.1:{listener.getsockname()[1]}"
    return Member(node=f"{name}@{1:016x}", address="127.0.0.1:1", s3_address=s3_address)


def test_hung_member_is_not_waited_for() -> None:
    """A hung member delays neither the result nor Ctrl-C."""
    with (
        socket.create_server(("127.0.0.1", 0)) as still,
        socket.create_server(("127.0.0.1", 0)) as serving,
    ):

        def answer() -> None:
            with serving.accept()[0] as connection:
                connection.recv(4096)
                connection.sendall(b"HTTP/1.1 404 Not Found\r\nx-amz-request-id: 1\r\n\r\n")

        threading.Thread(target=answer, daemon=True).start()
        before = set(threading.enumerate())
        members = MemberList(members=(_member("n1", still), _member("n2", serving)))

        assert is_served_by(members, "n3")

        asking = set(threading.enumerate()) - before
        assert {thread.daemon for thread in asking} == {True}
    for thread in asking:
        thread.join()

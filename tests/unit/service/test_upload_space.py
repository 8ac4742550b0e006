"""A refusal is reported also if the members' rounded room would have admitted the body."""

import asyncio
from types import SimpleNamespace

import pytest

from sos.base.free_space import EncodingRoom, UploadRoom
from sos.base.limits import GIB, MIB
from sos.link.protocol import NodeState
from sos.service.objects.upload_space import NewBlob, UploadSpace
from sos.service.replicas.peers import MemberAddresses
from tests.support.samples.members import member

NODES = [f"n{number}@0" for number in range(3)]
UPLOAD = NewBlob(b"b" * 16, 10 * MIB, None)


def space_with(room_mib):
    """Uploads must leave 896 MiB of the room for a fragment. Such room has steps of 4 MiB."""
    state = NodeState(
        node=NODES[0],
        members=tuple(map(member, NODES)),
        rooms=tuple((node, UploadRoom(room_mib * MIB, 512 * MIB, True)) for node in NODES),
        encoding_room=EncodingRoom(backlog_bytes=2 * GIB, data_fragments=2),
    )
    return UploadSpace(MemberAddresses(SimpleNamespace(state=state)), None)


@pytest.mark.parametrize(("room_mib", "is_reported"), [(908, True), (920, False)])
def test_refusal_by_the_disks_is_reported_within_the_rounding(room_mib, is_reported):
    space = space_with(room_mib)

    async def refuse():
        space.check(UPLOAD)
        space.note_refusal(UPLOAD)
        return space.report()

    assert bool(asyncio.run(refuse())) == is_reported

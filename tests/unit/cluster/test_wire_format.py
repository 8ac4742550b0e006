"""The bytes between nodes. The encoders of 0.5.0 wrote the samples in ``golden/messages.json``."""

import json
from contextlib import suppress
from pathlib import Path

import pytest

from sos.base import wire
from sos.base.features import LEVEL_BASE
from sos.base.limits import COMMAND_BYTES_MAX
from sos.base.packing import pack, unpack
from sos.cluster.bootstrap import formation_messages
from sos.cluster.peers import messages
from sos.peer import handshake
from sos.peer.refusals import HandshakeFailed
from sos.raft import messages as raft

GOLDEN = json.loads((Path(__file__).parents[1] / "golden" / "messages.json").read_text())
DECODERS = {
    "core": messages.decode,
    "raft": raft.decode,
    "formation": formation_messages.decode,
    "claim": lambda data: handshake.decode(handshake.Port.NODE, handshake.Kind.CLAIM, data),
}
ENCODERS = {
    "core": lambda message: message.encode(),
    "raft": raft.encode,
    "formation": wire.encode,
    "claim": lambda claim: handshake.encode(handshake.Port.NODE, claim)[1],
}
REFUSALS = {
    "core": messages.InvalidMessage,
    "raft": raft.MessageRefused,
    "formation": raft.MessageRefused,
    "claim": HandshakeFailed,
}
# These carry a status document, to which a release may add keys.
DOCUMENTS = {"Table", "Storage"}

each_sample = pytest.mark.parametrize(
    ("channel", "sample"),
    [pytest.param(channel, one, id=one["name"]) for channel in GOLDEN for one in GOLDEN[channel]],
)


@each_sample
def test_message_keeps_its_released_bytes_and_field_order(channel, sample):
    message = DECODERS[channel](bytes.fromhex(sample["hex"]))
    sent = ENCODERS[channel](message)

    assert type(message).__name__ == sample["name"]
    assert " ".join(message.__struct_fields__).startswith(sample["fields"])
    assert DECODERS[channel](sent) == message
    if sample["name"] not in DOCUMENTS:
        assert sent.hex() == sample["hex"]


def test_every_message_between_cores_has_a_sample():
    assert {one["name"] for one in GOLDEN["core"]} == {
        kind.__name__ for kind in messages.KINDS.values()
    }


@each_sample
def test_appended_field_is_ignored_except_by_raft_and_formation(channel, sample):
    message = DECODERS[channel](data := bytes.fromhex(sample["hex"]))
    with_all_fields = wire.encode(message) if channel == "core" else data
    longer = pack([*unpack(with_all_fields), "later"])

    if channel in ("core", "claim"):
        assert DECODERS[channel](longer) == message
    else:
        with pytest.raises(raft.MessageRefused):
            DECODERS[channel](longer)


@each_sample
def test_damaged_message_raises_only_the_declared_error(channel, sample):
    data = bytes.fromhex(sample["hex"])
    for at in range(len(data)):
        with pytest.raises(REFUSALS[channel]):
            DECODERS[channel](data[:at])
        for byte in b"\x00\x81\x91\xc0\xd4\xdd\xff":
            with suppress(REFUSALS[channel]):
                DECODERS[channel](data[:at] + bytes([byte]) + data[at + 1 :])


@pytest.mark.parametrize(
    "array", [[3, 9, [], False, True, "0.1.0", 5, 6], [8, "h:1", "h:2", "h:3", False, "0.1.0"]]
)
def test_report_without_a_level_has_the_lowest_one(array):
    assert messages.decode(pack(array)).level == LEVEL_BASE


@pytest.mark.parametrize(
    "array",
    [
        [1, [[b"short", 0, b""]]],
        [1, [[bytes(16), 2**62 + 1, b""]]],
        [1, [[bytes(16), 0, bytes(COMMAND_BYTES_MAX + 1)]]],
        [2, [[bytes(16), 256, b""]]],
        [8, "", "", "", False, "", 9, "storage"],
        [9, [["a@00000000000000aa\n", "", "", "", False]]],
        [9, [["a@00000000000000aa", "", "", "", False]] * 65],
    ],
)
def test_message_past_a_bound_is_rejected(array):
    with pytest.raises(messages.InvalidMessage):
        messages.decode(pack(array))

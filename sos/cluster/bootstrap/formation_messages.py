"""The msgpack messages between two nodes of which at least one is not formed. Pure."""

from __future__ import annotations

from typing import Any, Final

from sos.base.packing import PackingError, pack, unpack
from sos.base.values import value
from sos.cluster.bootstrap.formation_rules import FormationState, Phase, Promise
from sos.raft.api import NodeId
from sos.raft.member_list import NODE_ID
from sos.raft.messages import MEMBERS_MAX, MessageRefused

_REPORT: Final = 1
_PREPARE: Final = 2
_FORMED: Final = 3
_TEXT_CHARS_MAX: Final = 400
_RECORD_BYTES_MAX: Final = 256 * 1024
_ROUND_MAX: Final = 2**32
_EPOCH_MAX: Final = 2**63


@value()
class FormationReport:
    """A node's formation state and configuration, sent on connecting and after every change.

    ``seeds`` lists NAME=HOST:PORT in order. ``root_keys`` is a digest of the configured root keys,
    if any.
    """

    state: FormationState
    seeds: tuple[str, ...]
    blob_address: str
    s3_address: str
    root_keys: bytes | None


@value()
class Prepare:
    """The proposer's request for a promise. ``record`` is the encoded formation record."""

    round_number: int
    record: bytes


@value()
class FormedNotice:
    """A formed node's notice to an unformed one, with the formation record and the current
    epoch.
    """

    record: bytes
    epoch: int


FormationMessage = FormationReport | Prepare | FormedNotice


def encode(message: FormationMessage) -> bytes:
    """Encode a formation message."""
    match message:
        case FormationReport():
            state, promise = message.state, message.state.promise
            return pack(
                [
                    _REPORT,
                    state.node,
                    state.phase.value,
                    None
                    if promise is None
                    else [promise.round_number, promise.cluster_id, list(promise.nodes)],
                    list(message.seeds),
                    message.blob_address,
                    message.s3_address,
                    message.root_keys,
                ]
            )
        case Prepare():
            return pack([_PREPARE, message.round_number, message.record])
        case FormedNotice():
            return pack([_FORMED, message.record, message.epoch])


def decode(payload: bytes) -> FormationMessage:
    """Decode a formation message. Raises: MessageRefused if it does not match its schema."""
    try:
        fields = unpack(payload)
        match fields:
            case [kind, *rest] if kind == _REPORT and len(rest) == 7:
                return _report(rest)
            case [kind, int(number), bytes(record)] if kind == _PREPARE:
                return Prepare(round_number=_number(number), record=_record(record))
            case [kind, bytes(record), int(epoch)] if kind == _FORMED:
                return FormedNotice(record=_record(record), epoch=_epoch(epoch))
    except (PackingError, ValueError) as error:
        raise MessageRefused(f"not a message of the formation: {error}") from error
    raise MessageRefused("not a message of the formation")


def _report(fields: list[Any]) -> FormationReport:
    node, phase, promise, seeds, blob_address, s3_address, root_keys = fields
    if root_keys is not None and not (isinstance(root_keys, bytes) and len(root_keys) == 32):
        raise ValueError("digest of root keys")
    return FormationReport(
        state=_state(_node(node), Phase(phase), promise),
        seeds=tuple(_text(seed) for seed in _list(seeds)),
        blob_address=_text(blob_address),
        s3_address=_text(s3_address),
        root_keys=root_keys,
    )


def _state(node: NodeId, phase: Phase, promise: object) -> FormationState:
    if (promise is None) != (phase is Phase.EMPTY):
        raise ValueError("the promise does not match the phase")
    if promise is None:
        return FormationState(node=node, phase=phase)
    round_number, cluster_id, nodes = _list(promise)
    if not isinstance(cluster_id, bytes) or len(cluster_id) != 16:
        raise ValueError("cluster id")
    return FormationState(
        node=node,
        phase=phase,
        promise=Promise(
            round_number=_number(round_number),
            cluster_id=cluster_id,
            nodes=tuple(_node(one) for one in _list(nodes)),
        ),
    )


def _list(value: object) -> list[Any]:
    if not isinstance(value, list) or len(value) > MEMBERS_MAX:
        raise ValueError("list")
    return value


def _node(value: object) -> NodeId:
    if not isinstance(value, str) or not NODE_ID.fullmatch(value):
        raise ValueError("node id")
    return value


def _text(value: object) -> str:
    if not isinstance(value, str) or len(value) > _TEXT_CHARS_MAX:
        raise ValueError("text")
    return value


def _number(value: object) -> int:
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value < _ROUND_MAX:
        raise ValueError("round")
    return value


def _epoch(value: object) -> int:
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value < _EPOCH_MAX:
        raise ValueError("epoch")
    return value


def _record(value: bytes) -> bytes:
    if len(value) > _RECORD_BYTES_MAX:
        raise ValueError("record")
    return value

"""Typed messages between processes, sent as the msgpack array ``[tag, fields...]``. Pure.

The class of a message is its schema. Decoding checks the annotated types and bounds, and
constructing a message does not. Tags and field positions are never reused.
"""

from collections.abc import Callable
from typing import Annotated, Any, Final

from msgspec import DecodeError, Meta, Struct, msgpack

from sos.base.names.node_id import NODE_ID
from sos.base.text.validation import text_form

Number = Annotated[int, Meta(ge=0, le=2**63 - 1)]
Id = Annotated[bytes, Meta(min_length=16, max_length=16)]  # Of a request or a cluster.
Node = Annotated[str, text_form(NODE_ID.pattern, "a node id, as NAME@INCARNATION")]

encode: Final = msgpack.Encoder().encode


class Extensible(Struct, array_like=True, frozen=True):
    """An array to which a release may append fields.

    An older reader ignores them, and a newer reader uses their defaults if they are absent.
    """


class Fixed(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """An array that is rejected if it has more fields than its class."""


def decoder(schema: object, refusal: type[Exception]) -> Callable[[bytes | memoryview], Any]:
    """Return a decoder for a union of messages. It raises only ``refusal``, whatever the input."""
    decode = msgpack.Decoder(schema).decode

    def decode_or_refuse(data: bytes | memoryview) -> object:
        try:
            return decode(data)
        except (DecodeError, UnicodeDecodeError, RecursionError, TypeError) as error:
            raise refusal(f"invalid message: {error}") from error

    return decode_or_refuse

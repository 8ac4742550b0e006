"""The messages between two nodes of which at least one is not formed. Pure."""

from collections.abc import Callable
from typing import Annotated, Final

from msgspec import Meta

from sos.base.limits import KIB
from sos.base.wire import Fixed, Node, Number, decoder
from sos.cluster.bootstrap.formation_rules import FormationState, Phase, Promise, Round
from sos.raft.messages import MEMBERS_MAX, MessageRefused

_Text = Annotated[str, Meta(max_length=400)]
_Record = Annotated[bytes, Meta(max_length=256 * KIB)]  # The encoded formation record.
_Digest = Annotated[bytes, Meta(min_length=32, max_length=32)]


class FormationReport(Fixed, frozen=True, tag=1):
    """A node's formation state and configuration, sent on connecting and after every change."""

    node: Node
    phase: Phase
    promise: Promise | None
    seeds: Annotated[tuple[_Text, ...], Meta(max_length=MEMBERS_MAX)]  # NAME=HOST:PORT, in order.
    blob_address: _Text
    s3_address: _Text
    root_keys: _Digest | None  # None if no root keys are configured.

    def __post_init__(self) -> None:
        if (self.promise is None) != (self.phase is Phase.EMPTY):
            raise ValueError("the promise does not match the phase")

    @property
    def state(self) -> FormationState:
        return FormationState(node=self.node, phase=self.phase, promise=self.promise)


class Prepare(Fixed, frozen=True, tag=2):
    """The proposer's request for a promise."""

    round_number: Round
    record: _Record


class FormedNotice(Fixed, frozen=True, tag=3):
    """A formed node's notice to an unformed one, with the current epoch."""

    record: _Record
    epoch: Number


FormationMessage = FormationReport | Prepare | FormedNotice

decode: Final[Callable[[bytes], FormationMessage]] = decoder(FormationMessage, MessageRefused)

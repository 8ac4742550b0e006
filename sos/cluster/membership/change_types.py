"""Types for membership change requests and their responses, and request validation. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import Final

from msgspec import Struct

from sos.base.limits import EPHEMERAL_PORTS
from sos.base.names.roles import Role
from sos.config.parsers import NAME_PATTERN
from sos.net.address import ANY_HOSTS, parse_address

_TEXT_CHARS_MAX: Final = 300


class Action(Enum):
    """The kind of a membership change. The values are part of the wire format."""

    ADD = "add"
    REMOVE = "remove"
    REPLACE = "replace"
    MOVE = "move"
    PROMOTE = "promote"
    DEMOTE = "demote"


class ChangeState(Enum):
    """The state of a membership change. The values are part of the wire format."""

    WORKING = "working"
    DONE = "done"
    ALREADY = "already"
    REFUSED = "refused"
    UNKNOWN = "unknown"  # The leader did not respond, so the client should retry.


class BadChange(ValueError):
    """The request is invalid regardless of the state of the cluster."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """A requested membership change.

    - ``address``: the address of the node that is added or moved.
    - ``new``: the name of the node that replaces ``name``.
    - ``role``: the role of an added node. None means the role that the node was started with.
    - ``lost``: how many blobs the operator agrees to lose because only ``name`` holds them and its
      disk is gone. Requests that differ only in this field are the same change.
    """

    action: Action
    name: str
    address: str = ""
    new: str = ""
    role: Role | None = None
    lost: int = field(default=0, compare=False)

    def __str__(self) -> str:
        added = f"{self.new}=" if self.new else ""
        joint = "=" if self.action is Action.ADD else " "
        return (
            f"{self.action.value} {self.name}{joint if self.address else ''}{added}{self.address}"
        )


class ChangeResponse(Struct, frozen=True, kw_only=True):
    """The response to a membership change request.

    - ``reason``: a sentence that explains a final state.
    - ``step``, ``progress``: the current step and its counters.
    - ``needs_operator``: the step cannot end until an operator starts a node or fixes the problem
      that ``step`` names.
    """

    state: ChangeState
    reason: str = ""
    step: str = ""
    progress: Mapping[str, int] = {}
    eta_s: float | None = None
    needs_operator: bool = False


def parse_change(document: object) -> Change:
    """Parse a change from a JSON object. Raises: BadChange, with a one-line reason."""
    fields = document if isinstance(document, dict) else {}
    texts = {key: fields.get(key, "") for key in ("action", "name", "address", "new")}
    if not all(isinstance(text, str) and len(text) <= _TEXT_CHARS_MAX for text in texts.values()):
        raise BadChange("action, name, address and new must be strings of at most 300 characters")
    lost = fields.get("lost", 0)
    if type(lost) is not int or not 0 <= lost < 1 << 63:
        raise BadChange("lost must be a number of blobs")
    try:
        action = Action(texts["action"])
    except ValueError as error:
        raise BadChange("action is add, remove, replace, move, promote or demote") from error
    needs_new = action is Action.REPLACE
    needs_address = action in (Action.ADD, Action.REPLACE, Action.MOVE)
    names = [texts["name"], texts["new"]] if needs_new else [texts["name"]]
    for name in names:
        if not NAME_PATTERN.match(name):
            raise BadChange(f"{name!r} is no node name: 1 to 32 characters of a-z, 0-9 and -")
    if needs_new and texts["new"] == texts["name"]:
        raise BadChange(f"{texts['name']} cannot replace itself: give the new node another name")
    return Change(
        action=action,
        name=texts["name"],
        address=_node_address(texts["address"]) if needs_address else "",
        new=texts["new"] if needs_new else "",
        role=_role(fields.get("role"), action),
        lost=lost,
    )


def _role(name: object, action: Action) -> Role | None:
    if name is None:
        return None
    if name not in (Role.VOTER.value, Role.STORAGE.value):
        raise BadChange("role is voter or storage")
    if action is not Action.ADD:
        raise BadChange("only add takes a role: promote and demote change the role of a member")
    return Role(name)


def _node_address(text: str) -> str:
    try:
        address = parse_address(text)
    except ValueError as error:
        raise BadChange(f"address {text!r}: {error}") from error
    if address.port in EPHEMERAL_PORTS:
        raise BadChange(
            f"address {text}: node ports must be outside 32768-60999, the range for outgoing "
            "connections"
        )
    if address.host in ANY_HOSTS:
        raise BadChange(
            f"address {text}: the other nodes cannot dial it: give a host that they reach"
        )
    return str(address)

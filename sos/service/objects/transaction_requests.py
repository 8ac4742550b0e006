"""A transaction as a client asks for it, before the bodies of its puts are staged. Pure."""

from msgspec import Struct

from sos.catalog.schema.model import StoredHeaders
from sos.catalog.schema.transaction import CopyKey, DeleteKey, KeyCondition, UndoKey


class PutData(Struct, frozen=True, kw_only=True):
    """A put whose bytes are in the request. ``acl`` and ``own_objects_only`` are as in PutKey."""

    key: str
    data: bytes
    headers: StoredHeaders
    acl: str = ""
    own_objects_only: bool = False


Step = PutData | CopyKey | DeleteKey | UndoKey


class TransactionRequest(Struct, frozen=True):
    """What a client asks for. ``token`` is empty if it sent none."""

    steps: tuple[Step, ...]
    conditions: tuple[KeyCondition, ...] = ()
    token: str = ""

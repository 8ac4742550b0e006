"""What an admin operation declares, and the types that several topics share."""

import enum
import json
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from sos.admin.messages import JsonObject, OperationFailed
from sos.admin.operations.codes import Code
from sos.admin.operations.resources import OnBuckets
from sos.admin.operations.sealed_fields import seal_fields, unseal_fields
from sos.base.names.admin_actions import Admin
from sos.base.text.validation import in_words

_ID_BYTES_MAX: Final = 256  # short enough for a catalog lookup


class Barrier(enum.Enum):
    """How a route makes sure that the root key has not just been revoked or replaced."""

    REQUIRED = enum.auto()
    BEST_EFFORT = enum.auto()  # without a majority, this node's catalog decides
    ON_LEADER = enum.auto()  # the leader checks the key again, after its own barrier


class DirectoryAccess(enum.Enum):
    """When a route accepts write access to the node's data directory as a credential."""

    NEVER = enum.auto()
    IF_ROOT_REVOKED = enum.auto()
    ALWAYS = enum.auto()


class AuthPolicy(Struct, frozen=True, kw_only=True):
    """How a route authenticates its requests. Every route accepts the root secret key."""

    barrier: Barrier = Barrier.REQUIRED
    accepts_cluster_key: bool = False
    accepts_any_key: bool = False  # the handler authorizes ``Caller.login`` itself
    directory: DirectoryAccess = DirectoryAccess.NEVER


DEFAULT_AUTH: Final = AuthPolicy()


class Audit(Struct, frozen=True):
    """What the audit log records for a route. The listed fields must never hold a secret."""

    action: str
    arguments: tuple[str, ...] = ()  # fields of the request body
    result: tuple[str, ...] = ()  # fields of the response body
    is_polled: bool = False  # clients repeat the request, so identical lines are logged once
    poller: str = ""  # the argument that distinguishes clients that poll at the same time
    final_states: tuple[str, ...] = ()  # A result with such a ``state`` is logged every time.


class Operation[Body, Reply](Struct, frozen=True):
    """An operation whose requests are signed and logged, and whose replies are sealed."""

    method: str
    path: str
    body: type[Body]  # The node calls its method ``check``, if it has one.
    reply: type[Reply]  # A field that the previous release omits needs a default.
    audit: Audit
    errors: tuple[Code, ...] = ()  # besides ``COMMON_CODES``
    needs: Admin | None = None  # without an action, no policy opens the route
    resource: OnBuckets | None = None  # None for the cluster as a whole
    auth: AuthPolicy = DEFAULT_AUTH
    always_sends: tuple[str, ...] = ()  # fields whose default belongs in the audit log

    def encode(self, body: Body, signer_secret: str) -> JsonObject:
        """Return the JSON of a request, with its secrets sealed.

        Fields that have their default are omitted, because a node refuses those it lacks.
        """
        document: JsonObject = msgspec.to_builtins(body)
        if isinstance(body, Struct):
            for field in msgspec.structs.fields(body):
                is_default = getattr(body, field.name) == field.default
                if is_default and field.name not in self.always_sends:
                    document.pop(field.encode_name, None)
        seal_fields(self.body, document, signer_secret)
        return document

    def decode(self, payload: bytes, signer_secret: str) -> Body:
        """Decode, unseal and validate a body. An empty one counts as ``{}``. Raises: ValueError."""
        try:
            document = json.loads(payload or b"{}")
            json.dumps(document, ensure_ascii=False).encode()  # rejects unpaired surrogates
        except ValueError, RecursionError:
            document = None
        if not isinstance(document, dict):
            raise ValueError("the body is not a JSON object with UTF-8 strings")
        body = self.body
        if isinstance(body, msgspec.StructMeta) and body.__struct_config__.forbid_unknown_fields:
            unknown = sorted(document.keys() - body.__struct_encode_fields__)
            if unknown:
                message = f"unknown: {', '.join(unknown)}"
                raise OperationFailed(400, message, Code.UNKNOWN_FIELD, fields=unknown)
        unseal_fields(self.body, document, signer_secret)
        try:
            decoded = msgspec.convert(document, self.body)
        except msgspec.ValidationError as error:
            raise ValueError(in_words(error)) from error
        if hasattr(decoded, "check"):
            decoded.check()
        return decoded


class NoArguments(Struct, frozen=True, forbid_unknown_fields=True):
    """A body that must be empty."""


class Page(Struct, frozen=True):
    """Selects a page of a listing."""

    after: Annotated[
        str, Meta(description="The last `access_key`, `number` or `name` of the previous page.")
    ] = ""

    def check(self) -> None:
        if len(self.after.encode()) > _ID_BYTES_MAX:
            raise ValueError("after must be the last id of the previous page")


class Empty(Struct, frozen=True):
    """A reply without fields."""


class Changed(Struct, frozen=True):
    changed: bool


class Started(Struct, frozen=True):
    request: str

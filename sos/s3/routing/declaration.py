"""What an S3 operation declares about itself. Pure.

Routing, the rule for unknown parameters, permissions and the limits of access keys are all
derived from these declarations. See "An S3 operation" in docs/contributing/changing.md.
"""

from collections.abc import Callable, Mapping, Sequence
from enum import Enum, auto
from typing import TYPE_CHECKING, Any, Final

from msgspec import Struct
from msgspec.structs import force_setattr

from sos.s3.errors import NoSuchBucket, S3Error

if TYPE_CHECKING:
    from sos.s3.auth.sigv4 import Payload
    from sos.s3.http.head import RequestHead
    from sos.s3.settings import S3Settings


class Resource(Enum):
    """S3's resource types, spelled as in a MethodNotAllowed error."""

    SERVICE = "SERVICE"
    BUCKET = "BUCKET"
    OBJECT = "OBJECT"
    CONTROL = "RESOURCE"  # the tags of a bucket, in the S3 Control API


class KeyLevel(Enum):
    """The lowest access level (``sos key create --access``) that may run an operation."""

    READ = auto()
    WRITE = auto()
    ADMIN = auto()


class KeyScope(Enum):
    """What an operation touches, which decides how bucket and prefix limits apply to it."""

    OBJECT = auto()  # one object key, which must be under a permitted prefix
    EACH_KEY = auto()  # object keys in the body, which are checked one by one
    LISTING = auto()  # a listing, whose ``prefix`` must be under a permitted prefix
    BUCKET = auto()  # the whole bucket, which is refused to an access key with prefixes
    BUCKET_INFO = auto()  # harmless facts that clients request first; prefixes do not apply
    NEW_BUCKET = auto()  # CreateBucket
    ACCOUNT = auto()  # no bucket; the handler filters the result


# A bucket policy cannot apply to the first two. The third is authorized key by key.
_SCOPES_WITHOUT_ACTIONS: Final = (KeyScope.ACCOUNT, KeyScope.NEW_BUCKET, KeyScope.EACH_KEY)


class Request(Struct, frozen=True):
    """The input of an operation's parser: a request that is routed and authenticated."""

    bucket: str
    key: str
    selector: str
    headers: Mapping[str, str]
    params: Mapping[str, str]
    payload: Payload
    settings: S3Settings
    expected_owner: str | None
    # False if no header can be a condition, an ACL, a lock, tags, encryption or another option.
    has_options: bool
    is_secure: bool = False  # the request may carry a customer key
    query: Sequence[tuple[str, str]] = ()  # ``params`` with every value of a repeated name


class Declaration[Operation](Struct, frozen=True, kw_only=True, eq=False):
    """One route to an operation. No field that grants access has a default."""

    operation: type[Operation]

    # Routing.
    method: str
    resource: Resource
    selector: str = ""  # the query parameter that selects the operation, as in ``?acl``
    # Takes precedence, if it is true, over the declaration of the same route that has no ``when``.
    when: Callable[[RequestHead], bool] | None = None
    # Replaces the other declaration of the same route if the request has x-amz-copy-source.
    is_copy: bool = False
    label: str = ""  # ``operation`` in metrics and logs; the class name by default
    discovers_region: bool = False  # clients sign it before they know the region

    # Parsing.
    parameters: tuple[str, ...] = ()  # the query parameters besides the selector
    headers: frozenset[str] = frozenset()  # accepted here, although refused with 501 by default
    streams: bool = False  # accepts an aws-chunked body
    invalid_name_error: type[S3Error] = NoSuchBucket  # for a name that no bucket can have
    parse: Callable[[Request], Operation] | None

    # Authorization. The caller needs every action; the names are in lower case.
    actions: tuple[str, ...]
    version_actions: tuple[str, ...] = ()  # replace ``actions`` if the request names a version
    denied_by: str = ""  # a further action, which needs no grant, but whose Deny applies
    key_level: KeyLevel
    key_scope: KeyScope
    admin_task: str = "delete or configure a bucket"  # completes "this key may not ..."

    # The audit log, for every method but GET and HEAD.
    api_name: str = ""  # ``action``: the name in the S3 API reference; the class name by default
    audit: tuple[str, ...] = ()  # ``arguments``: fields of the operation that never hold a secret

    def __post_init__(self) -> None:
        if not self.actions and self.key_scope not in _SCOPES_WITHOUT_ACTIONS:
            raise ValueError(f"{self.operation.__name__} must declare the actions that it requires")
        if not self.label:
            force_setattr(self, "label", self.operation.__name__)
        if not self.api_name:
            force_setattr(self, "api_name", self.operation.__name__)


# Filled while ``routing.operations`` is imported. Read it through ``routing.registry``.
DECLARED: Final[list[Declaration[Any]]] = []


def declare[Operation](declaration: Declaration[Operation]) -> None:
    """Add an operation to the registry."""
    DECLARED.append(declaration)

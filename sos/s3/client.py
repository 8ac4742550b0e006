"""The sender of a request, as authentication and authorization see it."""

from typing import TYPE_CHECKING, Protocol

from sos.s3.audit import ChangeAudit
from sos.s3.auth.caller import Caller
from sos.service.catalog_access.session import CatalogSession

if TYPE_CHECKING:
    import asyncio


class Client(Protocol):
    """The peer of the connection, or the client that a trusted proxy names.

    ``sos.s3.request_log.RequestRecord`` implements this protocol.
    """

    key: str  # the object key for the request log; the PostObject handler sets it
    audit: ChangeAudit | None  # set for every operation that is not a GET or a HEAD
    session: CatalogSession | None  # set by the authorizer, for the ``x-sos-index`` header

    @property
    def address(self) -> str:
        """The IP address. It is empty if a trusted proxy withholds it."""
        ...

    @property
    def tls_version(self) -> str:
        """The TLS version, such as ``1.3``. It is empty without TLS and behind a trusted proxy."""
        ...

    @property
    def scheme(self) -> str:
        """The scheme that the client used: ``http`` or ``https``."""
        ...

    def note_authenticated(self) -> None:
        """Stop counting the connection as unauthenticated.

        This is called when a request is signed, or is allowed without a signature.
        """
        ...

    def start_waiting(self) -> asyncio.Future[None]:
        """Count the request as waiting for events until it is answered. Call this at most once.

        The future is done when the wait must end, because the client has stopped sending or the
        gateway is shutting down. Raises: SlowDown if too many requests are waiting.
        """
        ...

    def note_claim(self, access_key: str) -> None:
        """Record an access key whose signature is not verified yet, for the request log."""
        ...

    def note_caller(self, caller: Caller) -> None:
        """Record the authenticated caller, for the request log."""
        ...

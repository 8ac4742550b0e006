"""Decides which requests for the public routes need a credential."""

from collections.abc import Iterable

from sos.admin.messages import Request
from sos.admin.operations.public import MAY_STOP_PATH, NAME_SEGMENT
from sos.admin.routes import ROUTES
from sos.config.model import AdminConfig
from sos.net.address import is_loopback, is_rebindable
from sos.s3.http.proxies import TrustedProxies


class OpenReads:
    """The rules of ``--admin-auth`` for the routes that reveal the node's state."""

    def __init__(self, config: AdminConfig, trusted_proxies: Iterable[str]) -> None:
        self._config = config
        self._proxies = TrustedProxies(trusted_proxies)

    def needs_credential(self, request: Request) -> bool:
        if request.is_console_call or not ROUTES.reveals_state(request.path):
            return False
        # `may-stop` makes every member write to its disks, which wakes them.
        is_may_stop = request.path.startswith(MAY_STOP_PATH.removesuffix(NAME_SEGMENT))
        if self._config.auth == "all" or is_may_stop:
            return True
        # A web page reaches a loopback port through a name that its owner points there. A port on
        # the network has names that the node cannot know.
        host = request.headers.get("host", "localhost")
        return (
            is_loopback(str(self._config.listen))
            and is_rebindable(host if host.endswith("]") else host.rsplit(":", 1)[0])
            and not self._proxies.trusts(request.client)
        )

"""The table that gives every operation its handler."""

from typing import Final

from sos.admin.routing import RouteTable

ROUTES: Final = RouteTable()

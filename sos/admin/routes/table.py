"""The table in which every route is declared, and the bodies that several topics share."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta, Struct

from sos.admin.routing import RouteTable

ROUTES: Final = RouteTable()

_ID_BYTES_MAX: Final = 256  # short enough for a catalog lookup


class NoArguments(Struct, frozen=True, forbid_unknown_fields=True):
    """A body that must be empty."""


class Page(Struct, frozen=True):
    """Selects a page of a listing."""

    after: Annotated[
        str, Meta(description="The last `access_key`, `number` or `name` of the previous page.")
    ] = ""

    def __post_init__(self) -> None:
        if len(self.after.encode()) > _ID_BYTES_MAX:
            raise ValueError("after must be the last id of the previous page")

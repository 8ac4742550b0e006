"""The routes that list and create accounts."""

from __future__ import annotations

import re
from dataclasses import asdict
from typing import Annotated, Final

from msgspec import Meta, Struct

from sos.admin.audit import Audit
from sos.admin.messages import Response, json_response
from sos.admin.routes.table import ROUTES, Page
from sos.admin.routing import Call

_NAME_CHARS_MAX: Final = 64
_ACCOUNT_NAME: Final = re.compile(r"[A-Za-z0-9._-]{1,64}")


class NewAccount(Struct, frozen=True):
    name: Annotated[
        str, Meta(description="Required: 1 to 64 letters, digits, dots, underscores or hyphens.")
    ] = ""

    def __post_init__(self) -> None:
        if not _ACCOUNT_NAME.fullmatch(self.name):
            raise ValueError(
                f"an account's name has 1 to {_NAME_CHARS_MAX} of A-Z, a-z, 0-9, . _ -"
            )


@ROUTES.route("GET", "/accounts", body=Page, audit=Audit("account.list"))
async def list_accounts(call: Call, page: Page) -> Response:
    """Return one page of `accounts`. An empty page ends the listing."""
    rows = await call.stores.keys.list_accounts(page.after)
    return json_response({"accounts": [asdict(row) for row in rows]})


@ROUTES.route(
    "POST",
    "/accounts",
    body=NewAccount,
    audit=Audit("account.create", arguments=("name",), result=("number",)),
)
async def create_account(call: Call, account: NewAccount) -> Response:
    """Create an account and return it. An existing account is left unchanged."""
    return json_response(asdict(await call.stores.keys.create_account(account.name)))

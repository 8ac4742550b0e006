"""The routes that show and change the cluster-wide default encryption."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from sos.admin.audit import Audit
from sos.admin.messages import JsonObject, Response, json_response
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call


class DefaultEncryption(Struct, frozen=True, forbid_unknown_fields=True):
    is_enabled: Annotated[bool, Meta(description="Whether every new object is encrypted.")]


@ROUTES.route("GET", "/encryption", body=JsonObject, audit=Audit("encryption.status"))
async def show_default_encryption(call: Call, _: JsonObject) -> Response:
    """Return `is_enabled`, which says whether SSE-S3 is the default in every bucket."""
    return json_response({"is_enabled": await call.stores.buckets.has_default_encryption()})


@ROUTES.route(
    "POST",
    "/encryption",
    body=DefaultEncryption,
    audit=Audit("encryption.set", arguments=("is_enabled",)),
)
async def set_default_encryption(call: Call, wanted: DefaultEncryption) -> Response:
    """Turn the cluster-wide default on or off. A cluster without a master key gives 409."""
    await call.stores.buckets.set_default_encryption(is_enabled=wanted.is_enabled)
    return json_response({"is_enabled": wanted.is_enabled})

"""What the console asks of the core on its own behalf, without any key's authority.

These calls are not routes of the admin port. Only the admin process can send them, and the console
decides what a user may see of their answers.
"""

from __future__ import annotations

import hmac
import json
from dataclasses import asdict
from typing import Final

from sos.admin.messages import JsonObject, Request, Response, json_response
from sos.admin.routing import AdminBackend, NotInCluster
from sos.admin.stores.keys import AccessKeys
from sos.base.errors import NotFound

IS_ROOT: Final = "/console-calls/is-root"
KEY_LIMITS: Final = "/console-calls/key-limits"
BUCKETS: Final = "/console-calls/buckets"
BUCKET: Final = "/console-calls/bucket"
ABORT_UPLOAD: Final = "/console-calls/abort"


async def answer_console(backend: AdminBackend, request: Request) -> Response:
    """Raises: NotInCluster, Unavailable, OutcomeUnknown."""
    if (stores := backend.stores()) is None:
        raise NotInCluster
    keys, buckets = stores.keys, stores.buckets
    arguments = json.loads(request.body)
    answer: JsonObject = {}
    try:
        if request.path == IS_ROOT:
            answer = {"is_root": _is_root(keys, **arguments)}
        elif request.path == KEY_LIMITS:
            answer = await _limits(keys, **arguments)
        elif request.path == BUCKETS:
            answer = {"buckets": [asdict(row) for row in await buckets.list_buckets(**arguments)]}
        elif request.path == BUCKET:
            answer = asdict(await buckets.describe(**arguments))
        else:
            assert request.path == ABORT_UPLOAD
            await buckets.abort_upload(**arguments)
    except NotFound as error:
        return json_response({"error": str(error)}, error.status)
    return json_response(answer)


def _is_root(keys: AccessKeys, access_key: str, secret_key: str) -> bool:
    """This node's catalog decides without a read barrier, so that it works without a majority."""
    root = keys.root_key()
    is_same_secret = hmac.compare_digest(root.secret_key.encode(), secret_key.encode())
    return root.enabled and root.access_key == access_key and is_same_secret


async def _limits(keys: AccessKeys, access_key: str) -> JsonObject:
    after = access_key[:-1]
    while after < access_key and (rows := await keys.list_keys(after)):
        for row in rows:
            if row.access_key == access_key:
                return {"buckets": row.buckets, "prefixes": row.prefixes}
        after = rows[-1].access_key
    raise NotFound("no such access key")

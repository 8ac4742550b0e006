"""What the console asks of the core on its own behalf, without any key's authority.

These calls are not routes of the admin port. Only the admin process can send them, and the console
decides what a user may see of their answers.
"""

from __future__ import annotations

import hmac
import json
from dataclasses import asdict
from typing import Final

import msgspec

from sos.admin.console_messages import Person, Questions
from sos.admin.messages import JsonObject, Request, Response, json_response
from sos.admin.routing import AdminBackend, NotInCluster
from sos.admin.stores.keys import AccessKeys
from sos.base.errors import Refusal

IS_ROOT: Final = "/console-calls/is-root"
PROFILE: Final = "/console-calls/profile"
DENIALS: Final = "/console-calls/denials"
PROVIDERS: Final = "/console-calls/providers"
CLIENT: Final = "/console-calls/client"
SIGN_IN: Final = "/console-calls/sign-in"
BUCKETS: Final = "/console-calls/buckets"
GRANTED_BUCKETS: Final = "/console-calls/granted-buckets"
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
        elif request.path == PROFILE:
            answer = asdict((await stores.logins()).profile(**arguments))
        elif request.path == DENIALS:
            asked = msgspec.convert(arguments.pop("asked"), Questions)
            answer = {"reasons": await (await stores.logins()).denials(asked, **arguments)}
        elif request.path == PROVIDERS:
            answer = {"providers": await (await stores.logins()).providers()}
        elif request.path == CLIENT:
            answer = await (await stores.logins()).client(**arguments)
        elif request.path == SIGN_IN:
            logins, person = await stores.logins(), msgspec.convert(arguments, Person)
            answer = asdict(await logins.sign_in(await stores.identities(), person))
        elif request.path == BUCKETS:
            answer = {"buckets": [asdict(row) for row in await buckets.list_buckets(**arguments)]}
        elif request.path == GRANTED_BUCKETS:
            answer = {"buckets": await (await stores.logins()).granted_buckets(**arguments)}
        elif request.path == BUCKET:
            answer = asdict(await buckets.describe(**arguments))
            answer["has_master_key"] = buckets.has_master_key()
        else:
            assert request.path == ABORT_UPLOAD
            await buckets.abort_upload(**arguments)
    except Refusal as error:
        return json_response({"error": str(error)}, error.status)
    return json_response(answer)


def _is_root(keys: AccessKeys, access_key: str, secret_key: str) -> bool:
    """This node's catalog decides without a read barrier, so that it works without a majority."""
    root = keys.root_key()
    is_same_secret = hmac.compare_digest(root.secret_key.encode(), secret_key.encode())
    return root.enabled and root.access_key == access_key and is_same_secret

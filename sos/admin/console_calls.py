"""What the console asks of the core on its own behalf, without any key's authority.

These calls are not routes of the admin port. Only the admin process can send them, and the console
decides what a user may see of their answers.
"""

import hmac
import json
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from sos.admin.console_messages import Person, Questions
from sos.admin.messages import JsonObject, Request, Response, error_response, json_response
from sos.admin.operations.usage import UsageRange
from sos.admin.routing import AdminBackend, NotInCluster, Stores
from sos.admin.stores.bucket_usage import bucket_days, ranking_candidates
from sos.admin.stores.usage import usage_report
from sos.base.errors import Refusal, Unavailable

IS_ROOT: Final = "/console-calls/is-root"
PROFILE: Final = "/console-calls/profile"
DENIALS: Final = "/console-calls/denials"
PROVIDERS: Final = "/console-calls/providers"
CLIENT: Final = "/console-calls/client"
SIGN_IN: Final = "/console-calls/sign-in"
BUCKETS: Final = "/console-calls/buckets"
GRANTED_BUCKETS: Final = "/console-calls/granted-buckets"
BUCKET: Final = "/console-calls/bucket"
USAGE: Final = "/console-calls/usage"
RANKING_CANDIDATES: Final = "/console-calls/ranking-candidates"
BUCKET_USAGE: Final = "/console-calls/bucket-usage"
ABORT_UPLOAD: Final = "/console-calls/abort"


async def answer_console(backend: AdminBackend, request: Request) -> Response:
    """Raises: NotInCluster, Unavailable, OutcomeUnknown."""
    if (stores := backend.stores()) is None:
        raise NotInCluster
    if why := backend.why_not_serving():
        raise Unavailable(why)
    try:
        return json_response(await _CALLS[request.path](stores, **json.loads(request.body)))
    except Refusal as error:
        return error_response(error.status, str(error))


async def _is_root(stores: Stores, access_key: str, secret_key: str) -> JsonObject:
    """Say whether this is the root key. No read barrier is used, so no majority is needed."""
    root = stores.keys.root_key()
    is_same_secret = hmac.compare_digest(root.secret_key.encode(), secret_key.encode())
    return {"is_root": root.enabled and root.access_key == access_key and is_same_secret}


async def _profile(stores: Stores, **login: str) -> JsonObject:
    profile: JsonObject = msgspec.to_builtins((await stores.logins()).profile(**login))
    return profile


async def _denials(stores: Stores, asked: object, **login: str) -> JsonObject:
    questions = msgspec.convert(asked, Questions)
    logins = await stores.logins()
    return {"reasons": await logins.denials(questions, kms_key=stores.buckets.kms_key, **login)}


async def _providers(stores: Stores) -> JsonObject:
    return {"providers": await (await stores.logins()).providers()}


async def _client(stores: Stores, provider_id: str) -> JsonObject:
    return await (await stores.logins()).client(provider_id)


async def _sign_in(stores: Stores, **fields: object) -> JsonObject:
    logins = await stores.logins()
    person = msgspec.convert(fields, Person)
    login: JsonObject = msgspec.to_builtins(await logins.sign_in(await stores.identities(), person))
    return login


async def _buckets(stores: Stores, after: str) -> JsonObject:
    return {"buckets": msgspec.to_builtins(await stores.buckets.list_buckets(after=after))}


async def _granted_buckets(stores: Stores, **login: str) -> JsonObject:
    return await (await stores.logins()).granted_buckets(**login)


async def _bucket(stores: Stores, name: str) -> JsonObject:
    row = await stores.buckets.describe(name)
    return {**msgspec.to_builtins(row), "has_master_key": stores.buckets.has_master_key()}


async def _usage(stores: Stores, usage_range: UsageRange) -> JsonObject:
    report: JsonObject = msgspec.to_builtins(await usage_report(stores.member, usage_range))
    return report


async def _ranking_candidates(stores: Stores, usage_range: UsageRange, **login: str) -> JsonObject:
    includes = (await stores.logins()).listing_filter(**login)
    candidates = await ranking_candidates(stores.member, usage_range, includes)
    document: JsonObject = msgspec.to_builtins(candidates)
    return document


async def _bucket_usage(stores: Stores, name: str, **login: str) -> JsonObject:
    includes = (await stores.logins()).listing_filter(**login)
    document: JsonObject = msgspec.to_builtins(await bucket_days(stores.member, name, includes))
    return document


async def _abort_upload(stores: Stores, **upload: str) -> JsonObject:
    await stores.buckets.abort_upload(**upload)
    return {}


_CALLS: Final[dict[str, Callable[..., Awaitable[JsonObject]]]] = {
    IS_ROOT: _is_root,
    PROFILE: _profile,
    DENIALS: _denials,
    PROVIDERS: _providers,
    CLIENT: _client,
    SIGN_IN: _sign_in,
    BUCKETS: _buckets,
    GRANTED_BUCKETS: _granted_buckets,
    BUCKET: _bucket,
    USAGE: _usage,
    RANKING_CANDIDATES: _ranking_candidates,
    BUCKET_USAGE: _bucket_usage,
    ABORT_UPLOAD: _abort_upload,
}

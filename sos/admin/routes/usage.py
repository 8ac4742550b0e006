"""The route that returns the whole store's usage records."""

from sos.admin.console_messages import CLUSTER_ACTION
from sos.admin.messages import Response, error_response
from sos.admin.operations import usage as ops
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call
from sos.admin.stores.usage import usage_report


@ROUTES.serves(ops.SHOW_USAGE)
async def show_usage(call: Call, body: ops.UsageQuery) -> ops.UsageReport | Response:
    """Return the whole store's traffic, latency and free space, with one value for each step.

    An `hour` and a `day` have steps of a minute, a `month` of an hour, and a `year` of a day in
    UTC. The last step is unfinished. A value is null if no member has a record of its step, and
    the latency is also null without requests. The traffic of the `missing` members is left out.
    A step `is_incomplete` if a member ran in it whose records are not available, for example
    because it was removed. The traffic of that step, and the `totals`, may then be too low.

    The root key and every key of `sos key` may call this too. A user needs `admin:ServerInfo` or
    any administrator's action.
    """
    login = call.caller.login
    if login is not None and not (await call.stores.logins()).may_see_totals(login):
        return error_response(403, f"this needs the permission {CLUSTER_ACTION}")
    return await usage_report(call.stores.member, body.range)

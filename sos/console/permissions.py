"""The route that tells a page which of its controls S3 would deny."""

import msgspec
from aiohttp import web

from sos.admin import console_calls
from sos.admin.console_messages import Questions
from sos.config.model import S3Config
from sos.console.admin_client import AdminClient
from sos.console.call import Call, read_json
from sos.console.responses import respond_json
from sos.console.share import s3_endpoint


async def predict_denials(admin: AdminClient, config: S3Config, call: Call) -> web.StreamResponse:
    """Return a reason for each question, which is empty unless the operation would be denied."""
    asked = await read_json(call.raw, Questions)
    login = call.login
    if asked.is_anonymous:  # A public URL leads to the S3 port, from any address.
        login |= {"address": "", "scheme": s3_endpoint(config, call.browser)[0]}
    arguments = {"asked": msgspec.to_builtins(asked), **login}
    return respond_json(await admin.ask_core("GET", console_calls.DENIALS, arguments))

"""botocore's STS client, with the endpoint, the proxy and the trusted authorities of SOS."""

import asyncio
import math
import os
from collections.abc import Mapping
from functools import partial
from types import SimpleNamespace
from typing import Any, Final

from botocore.awsrequest import AWSResponse
from botocore.config import Config
from botocore.exceptions import BotoCoreError, EndpointConnectionError
from yarl import URL
lazy from botocore.configprovider import BOTOCORE_DEFAUT_SESSION_VARIABLES
lazy from botocore.session import Session

from sos.base.errors import StartRefused
from sos.base.reporting.log_text import printable
from sos.net.http_connection import HandshakeFailed
from sos.tools.transfer.s3_endpoint import is_aws, parse_endpoint, region_of, tls_for
from sos.tools.transfer.s3_keys import checked_keys
from sos.tools.transfer.s3_profiles import Profile, sts_endpoint
from sos.tools.transfer.s3_proxy import choose_proxy
from sos.tools.transfer.s3_replies import Reply, S3ClientError, S3Refused
from sos.tools.transfer.transport import Transport, read_reply

_REPLY_BYTES_MAX: Final = 256 * 1024
_CONNECT_S_MAX: Final = 10.0
_CALL_S_MAX: Final = 60.0
_KEY_FIELDS: Final = ("AccessKeyId", "SecretAccessKey", "SessionToken")
_RETRIES: Final = {"mode": "legacy", "total_max_attempts": 6}  # These outlast an election.


class Sts:
    """The one endpoint at which every role of a chain is assumed. It follows no redirect."""

    def __init__(
        self,
        environ: Mapping[str, str],
        profile: Profile,
        store: str,
        role: str,
        transport: type[Transport],
    ) -> None:
        """``role`` names the role in a message. Raises: StartRefused."""
        endpoint = sts_endpoint(environ, profile)
        # Without an endpoint, boto3 asks AWS. A token that is meant for another store must not
        # go there, and AWS's answer would be of no use.
        if not endpoint and not is_aws(store):
            raise StartRefused(
                f"cannot assume {role}, because no STS endpoint is given: set the profile's"
                " endpoint_url, AWS_ENDPOINT_URL or AWS_ENDPOINT_URL_STS. For SOS, that is the S3"
                " port"
            )
        self._role = role
        self._region = region_of(environ, profile)
        self._url = URL(parse_endpoint(endpoint or f"https://sts.{self._region}.amazonaws.com"))
        proxy = choose_proxy(self._url, environ) if transport.supports_proxy else None
        tls = tls_for(self._url, environ, profile, proxy)
        self._open = partial(transport, tls, proxy, connect_s=_CONNECT_S_MAX, stall_s=_CALL_S_MAX)
        self._has_answered = False
        self._reply: Reply | None = None  # The last one of the running call
        self.expires_s = math.inf  # Of the last session, which is that of a chain's outermost role

    def create_client(self, **options: str) -> object:
        """Return a client for botocore's providers. Its calls block, and raise StartRefused."""
        actions = ("assume_role", "assume_role_with_web_identity")
        return SimpleNamespace(**{name: partial(self._call, name, options) for name in actions})

    def _call(self, action: str, options: Mapping[str, str], **parameters: object) -> object:
        # Most profiles have no role.
        # This session reads no variable and no file. With `defaults_mode = auto`, for example, it
        # would ask the instance metadata service for the region.
        variables = {
            name: (None, None, os.devnull if name.endswith("_file") else default, convert)
            for name, (_, _, default, convert) in BOTOCORE_DEFAUT_SESSION_VARIABLES.items()
        }
        session = Session(variables)
        session.register("before-send", lambda request, **_: asyncio.run(self._send(request)))
        # A client rejects a region such as `my_region`, which SOS and MinIO allow.
        signing = {"region": self._region}
        session.register(
            "before-sign", lambda request, **_: request.context.update(signing=signing)
        )
        session.set_default_client_config(
            Config(retries=dict(_RETRIES), parameter_validation=False, proxies={})
        )
        self._reply = None
        try:
            sts = session.create_client("sts", "us-east-1", endpoint_url=str(self._url), **options)
            keys = getattr(sts, action)(**parameters)["Credentials"]
            checked_keys({name: keys[name] for name in _KEY_FIELDS})
            self.expires_s = keys["Expiration"].timestamp()
        except Exception as error:  # noqa: BLE001 - botocore raises any error for a malformed reply
            cause = self._cause(error, options.get("aws_access_key_id", ""))
            raise StartRefused(printable(f"cannot assume {self._role}: {cause}")) from None
        # The store decides when keys stop working. botocore would go by this machine's clock.
        return {"Credentials": keys | {"Expiration": "9999-01-01T00:00:00Z"}}

    def _cause(self, error: Exception, access_key: str) -> str:
        """An unexpected error is not shown, because it may quote a secret header or reply."""
        if isinstance(error, HandshakeFailed):
            return (
                f"TLS with {self._url} failed; check its scheme, and for a private certificate"
                " authority, set AWS_CA_BUNDLE"
            )
        if isinstance(error, OSError | EndpointConnectionError):
            return f"no answer from {self._url}; check that the store is running"
        if isinstance(error, S3ClientError | BotoCoreError):
            return str(error)
        if self._reply is None:
            return "a key or a setting contains a control character or invalid text"
        if self._reply.status != 200:
            proof = f"the key {access_key}" if access_key else "the web identity token"
            return str(S3Refused(f"POST {self._url}", self._reply, proof))
        return f"{self._url} sent no valid keys; check that it is an STS endpoint"

    async def _send(self, request: Any) -> object:  # noqa: ANN401
        headers = {name: os.fsdecode(text) for name, text in request.headers.items()}
        transport = self._open()
        try:
            async with asyncio.timeout(_CALL_S_MAX):
                response = await transport.send("POST", self._url, headers, request.body.encode())
                reply = await read_reply(response, _REPLY_BYTES_MAX, f"POST {self._url}")
        except OSError as error:
            if self._has_answered:  # An endpoint that has never answered is probably wrong.
                raise EndpointConnectionError(endpoint_url=self._url) from error  # It is retried.
            raise
        finally:
            await transport.close()
        self._reply = reply
        self._has_answered = True
        # botocore does not retry after an error page that it cannot parse, such as a proxy's.
        body = SimpleNamespace(stream=lambda: [reply.body] if reply.status < 500 else [])
        return AWSResponse(request.url, reply.status, reply.headers, body)

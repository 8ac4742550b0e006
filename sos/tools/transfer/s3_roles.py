"""Gets the temporary keys of a role from STS, as a profile's ``role_arn`` asks.

Source: AWS Security Token Service API Reference, "AssumeRole" and "AssumeRoleWithWebIdentity".
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import ssl
from collections.abc import Mapping
from dataclasses import replace
from datetime import datetime
from typing import Final

from yarl import URL

from sos.base.errors import StartRefused
from sos.base.reporting.log_text import printable
from sos.base.text.text_input import decode_text, trim
from sos.base.timing.backoff import Backoff
from sos.base.timing.clock import SystemClock
from sos.base.values import value
from sos.host.filesystem.user_files import read_file
from sos.net.http_connection import HandshakeFailed
from sos.shared.signer import Signer, encode_query
from sos.tools.transfer.s3_keys import Keys, KeySource, checked_keys
from sos.tools.transfer.s3_proxy import Proxy
from sos.tools.transfer.s3_replies import Reply, S3ClientError, S3Refused
from sos.tools.transfer.transport import Transport, read_reply

_API_VERSION: Final = "2011-06-15"
_REPLY_BYTES_MAX: Final = 256 * 1024
_CONNECT_S_MAX: Final = 10.0
_CALL_S_MAX: Final = 60.0
_FIRST_PAUSE_S: Final = 0.1
_PAUSE_S_MAX: Final = 2.0
_ATTEMPTS: Final = 12  # Together, these take longer than an election.
_FIRST_CONTACT_ATTEMPTS: Final = 3  # An endpoint that has never answered is probably wrong.


@value()
class StsSettings:
    """How to reach STS."""

    url: URL
    region: str
    tls: ssl.SSLContext | None
    proxy: Proxy | None
    transport: type[Transport]


@value(kw_only=False)
class Role:
    origin: str  # Names the role in a message.
    arn: str
    session_name: str  # "" for a generated one

    def __str__(self) -> str:
        return self.origin


class AssumedRole:
    """A role that other keys assume. Each renewal reloads those keys, which may expire too."""

    def __init__(
        self, role: Role, options: Mapping[str, str], source: KeySource, sts: StsSettings
    ) -> None:
        self._call = _StsCall("AssumeRole", role, sts, source.origin)
        self._options = {name: text for name, text in options.items() if text}
        self._source = source
        self.runs_program = source.runs_program
        self.origin = f"the keys of {role}"

    async def load(self) -> Keys:
        return await self._call.send(self._options, await self._source.load())


class WebIdentityRole:
    """A role that a token assumes. Each renewal reads the file, whose owner replaces the token."""

    runs_program = False

    def __init__(self, role: Role, token_file: str, sts: StsSettings) -> None:
        self._call = _StsCall("AssumeRoleWithWebIdentity", role, sts, f"the token in {token_file}")
        self._path = os.path.expanduser(token_file)
        self.origin = f"the keys of {role}"

    async def load(self) -> Keys:
        try:
            token = trim(decode_text(read_file(self._path)))
        except ValueError as error:
            raise StartRefused(
                f"cannot read the web identity token {self._path}: {error}"
            ) from None
        if not token:
            raise StartRefused(f"the web identity token {self._path} is empty")
        return await self._call.send({"WebIdentityToken": token}, None)


class _StsCall:
    """One action for one role. It follows no redirect, because a request may carry a token."""

    def __init__(self, action: str, role: Role, sts: StsSettings, proof: str) -> None:
        self._action = action
        self._role = role
        self._sts = sts
        self._proof = proof  # Names what the caller presents, for messages.
        self._has_answered = False

    async def send(self, parameters: Mapping[str, str], keys: Keys | None) -> Keys:
        """Return a new session's keys. Raises: StartRefused."""
        fields = {
            "Action": self._action,
            "Version": _API_VERSION,
            "RoleArn": self._role.arn,
            "RoleSessionName": self._role.session_name or f"sos-{SystemClock().wall_ms() // 1000}",
            **parameters,
        }
        if not all(text.isprintable() for text in fields.values()):
            raise self._failure("a setting or the token contains a control character")
        body = encode_query(list(fields.items())).encode()
        backoff = Backoff(_FIRST_PAUSE_S, _PAUSE_S_MAX)
        while True:
            pause_s = backoff.next_pause_s()
            attempts = _ATTEMPTS if self._has_answered else _FIRST_CONTACT_ATTEMPTS
            try:
                reply = await self._post(body, keys)
            except HandshakeFailed as error:
                raise self._failure(
                    f"TLS with {self._sts.url} failed; check its scheme, and for a private"
                    " certificate authority, set AWS_CA_BUNDLE"
                ) from error
            except S3ClientError as error:
                raise self._failure(str(error)) from error
            except OSError as error:
                if backoff.failures >= attempts:
                    raise self._failure(
                        f"no answer from {self._sts.url}; check that the store is running"
                    ) from error
            else:
                self._has_answered = True
                if reply.status == 200:
                    return self._keys_in(reply)
                refusal = S3Refused(f"{self._action} at {self._sts.url}", reply, self._proof)
                if not refusal.is_transient or backoff.failures >= _ATTEMPTS:
                    raise self._failure(str(refusal))
            await asyncio.sleep(pause_s)

    async def _post(self, body: bytes, keys: Keys | None) -> Reply:
        url = self._sts.url
        headers = {"content-type": "application/x-www-form-urlencoded; charset=utf-8"}
        if keys is not None:
            headers = Signer(self._sts.region).sign(
                replace(keys.credentials, session_token=keys.session_token),
                method="POST",
                host=url.host_port_subcomponent or "",
                path=url.raw_path,
                headers=headers,
                payload_hash=hashlib.sha256(body).hexdigest(),
                service="sts",
                now_ms=SystemClock().wall_ms(),
            )
        transport = self._sts.transport(
            self._sts.tls, self._sts.proxy, connect_s=_CONNECT_S_MAX, stall_s=_CALL_S_MAX
        )
        try:
            async with asyncio.timeout(_CALL_S_MAX):
                headers["accept-encoding"] = "identity"
                response = await transport.send("POST", url, headers, body)
                return await read_reply(response, _REPLY_BYTES_MAX, f"POST {url}")
        finally:
            await transport.close()

    def _keys_in(self, reply: Reply) -> Keys:
        try:
            document = reply.xml(f"{self._action}Response")
            values = {
                name: document.findtext(f"*/Credentials/{name}") or ""
                for name in ("AccessKeyId", "SecretAccessKey", "SessionToken")
            }
            expires = datetime.fromisoformat(document.findtext("*/Credentials/Expiration") or "")
            return checked_keys(values, expires_s=expires.timestamp())
        except (S3ClientError, StartRefused, ValueError, OverflowError) as error:
            raise self._failure(
                f"{self._sts.url} sent no valid keys; check that it is an STS endpoint"
            ) from error

    def _failure(self, cause: str) -> StartRefused:
        return StartRefused(printable(f"cannot assume {self._role}: {cause}"))

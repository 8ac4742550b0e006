"""The keys for an S3 store: where they come from, and their renewal during a long run.

The sources here use no network: variables, a profile's files and its ``credential_process``.
``s3_roles`` adds roles, and ``s3_key_choice`` selects one source.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from typing import Final, Literal, Protocol

import msgspec

from sos.base.errors import StartRefused
from sos.base.text.text_input import trim
from sos.base.timing.clock import SystemClock
from sos.host.shell import split_words
from sos.shared.signer import Credentials
from sos.tools.transfer.s3_profiles import ACCESS_KEY_SETTING, Profile, chosen_profile, read_profile
from sos.tools.transfer.s3_replies import CredentialsExpired

_PROCESS_S_MAX: Final = 120.0  # The program may ask for a one-time password.
_OUTPUT_BYTES_MAX: Final = 64 * 1024
_RENEW_EARLY_S: Final = 300.0
_RENEW_INTERVAL_S: Final = 60.0
_VARIABLES: Final = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN")


@dataclass(frozen=True, slots=True)
class Keys:
    """What signs a request. ``expires_s`` is a Unix time."""

    credentials: Credentials
    session_token: str = field(default="", repr=False)
    expires_s: float = field(default=math.inf, compare=False)


class KeySource(Protocol):
    """A place that supplies keys, and perhaps newer ones later."""

    origin: str  # Names the keys in a message.
    runs_program: bool  # Whether ``load`` starts a program, which can prompt or hang.

    async def load(self) -> Keys:
        """Return the current keys. Raises: StartRefused."""


class KeyCache:
    """The keys in use. Concurrent requests share one renewal."""

    def __init__(self, source: KeySource) -> None:
        self._source = source
        self._keys: Keys | None = None
        self._loading = asyncio.Lock()
        self._loaded_s = -math.inf
        self._failure = ""  # Why the keys cannot be renewed.

    async def current(self) -> Keys:
        """Return the keys, renewed if they expire soon. Raises: StartRefused, at first use."""
        async with self._loading:
            if self._keys is None:
                self._keys = await self._load()
            expires_soon = self._keys.expires_s - SystemClock().wall_ms() / 1000 < _RENEW_EARLY_S
            if expires_soon and time.monotonic() - self._loaded_s > _RENEW_INTERVAL_S:
                with suppress(StartRefused):  # The store decides when the old keys stop working.
                    self._keys = await self._load()
            return self._keys

    async def replace(self, rejected: Keys, refusal: str) -> None:
        """Ensure that ``current`` returns other keys. Raises: CredentialsExpired."""
        async with self._loading:
            if self._keys == rejected and not self._failure:
                try:
                    self._keys = await self._load()
                except StartRefused as error:
                    self._failure = str(error)
            if self._keys == rejected:
                self._failure = self._failure or "no newer keys were found"
                raise CredentialsExpired(refusal, self._failure, self._source.origin)

    async def _load(self) -> Keys:
        try:
            return await self._source.load()
        finally:
            self._loaded_s = time.monotonic()


class VariableKeys:
    """The keys in the environment, which cannot be renewed."""

    runs_program = False

    def __init__(self, environ: Mapping[str, str]) -> None:
        self._keys = checked_keys({name: environ.get(name, "") for name in _VARIABLES})
        self.origin = "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
        if self._keys.session_token:
            self.origin += " with AWS_SESSION_TOKEN"
        if chosen_profile(environ):
            self.origin += " (they take precedence over AWS_PROFILE)"

    async def load(self) -> Keys:
        return self._keys


class StoredKeys:
    """Reads the files each time, because another program may have stored newer keys in them."""

    runs_program = False

    def __init__(self, environ: Mapping[str, str], profile: Profile) -> None:
        self._environ = environ
        self._name = profile.name
        self.origin = f"the keys of the AWS profile {profile.name!r}"

    async def load(self) -> Keys:
        profile = read_profile(self._environ, self._name)
        in_credentials = profile.in_credentials
        section = in_credentials if in_credentials.get(ACCESS_KEY_SETTING) else profile.in_config
        values = {name.lower(): section.get(name.lower(), "") for name in _VARIABLES}
        if older_spelling := section.get("aws_security_token"):
            values["aws_session_token"] = older_spelling
        return checked_keys(values, f" in the AWS profile {profile.name!r}")


class _ProcessOutput(msgspec.Struct, rename="pascal"):
    """Source: AWS SDKs and Tools Reference Guide, "Process credential provider"."""

    version: Literal[1]
    access_key_id: str
    secret_access_key: str
    session_token: str | None = None
    expiration: datetime | None = None


class ProcessKeys:
    """Runs ``credential_process`` without a shell. It shares standard input and standard error."""

    runs_program = True

    def __init__(self, environ: Mapping[str, str], profile: Profile) -> None:
        self._environ = environ
        self._command = profile.get("credential_process")
        self._name = f"the credential_process of the AWS profile {profile.name!r}"
        self.origin = f"the keys from {self._name}"

    async def load(self) -> Keys:
        try:
            async with asyncio.timeout(_PROCESS_S_MAX):
                output = msgspec.json.decode(await self._run(), type=_ProcessOutput)
        except TimeoutError:
            raise StartRefused(f"{self._name} did not end in {_PROCESS_S_MAX:.0f} s") from None
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise StartRefused(f"{self._name} printed no valid keys: {error}") from error
        except (OSError, ValueError) as error:
            raise StartRefused(f"cannot run {self._name}: {error}") from error
        values = {
            "AccessKeyId": output.access_key_id,
            "SecretAccessKey": output.secret_access_key,
            "SessionToken": output.session_token or "",
        }
        expires_s = output.expiration.timestamp() if output.expiration else math.inf
        return checked_keys(values, f" from {self._name}", expires_s)

    async def _run(self) -> bytes:
        process = await asyncio.create_subprocess_exec(
            *split_words(self._command), stdout=asyncio.subprocess.PIPE, env=dict(self._environ)
        )
        assert process.stdout is not None
        output = b""
        try:
            while chunk := await process.stdout.read(_OUTPUT_BYTES_MAX):
                output += chunk
                if len(output) > _OUTPUT_BYTES_MAX:
                    raise StartRefused(f"{self._name} printed over {_OUTPUT_BYTES_MAX} bytes")
            if code := await process.wait():
                raise StartRefused(f"{self._name} failed with exit code {code}")
            return output
        finally:
            # A child of the program may keep the pipe open.
            with suppress(ProcessLookupError, TimeoutError):
                process.kill()
                await asyncio.wait_for(process.communicate(), timeout=1)


def checked_keys(values: Mapping[str, str], place: str = "", expires_s: float = math.inf) -> Keys:
    """``values`` has the access key, the secret key and the token, under the source's names."""
    for name, value in values.items():
        if not trim(value).isprintable():
            raise StartRefused(
                f"{name}{place} contains a control character or invalid text: set it again"
            )
    access_key, secret_key, token = map(trim, values.values())
    if not access_key or not secret_key:
        access_name, secret_name, _ = values
        raise StartRefused(f"the keys{place} are incomplete: set {access_name} and {secret_name}")
    return Keys(Credentials(access_key, secret_key), token, expires_s)

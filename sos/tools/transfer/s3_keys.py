"""The keys for an S3 store, and their renewal during a long run."""

import asyncio
import math
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, Protocol

from sos.base.errors import StartRefused
from sos.base.text.text_input import trim
from sos.base.timing.clock import SystemClock
from sos.shared.signer import Credentials
from sos.tools.transfer.s3_profiles import chosen_profile
from sos.tools.transfer.s3_replies import CredentialsExpired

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
        self._keys = variable_keys(environ)
        self.origin = "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
        if self._keys.session_token:
            self.origin += " with AWS_SESSION_TOKEN"
        if chosen_profile(environ):
            self.origin += " (they take precedence over AWS_PROFILE)"

    async def load(self) -> Keys:
        return self._keys


def variable_keys(environ: Mapping[str, str]) -> Keys:
    return checked_keys({name: environ.get(name, "") for name in _VARIABLES})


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

"""The keys of an AWS profile. botocore chooses their source, and follows a chain of roles.

The list of botocore's providers has none that contacts a metadata address. The providers get their
files and programs from SOS, because botocore would reject a byte order mark, hide a program's
prompts, and wait for a program forever.
"""

import asyncio
import math
import os
import re
import shlex
import threading
from collections.abc import Mapping
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from typing import Any, Final, NoReturn

import msgspec
from botocore import credentials as aws
from botocore.exceptions import BotoCoreError
from dateutil import parser as times

from sos.base.errors import StartRefused
from sos.base.reporting.log_text import printable
from sos.base.text.text_input import decode_text, trim
from sos.host.background_call import BackgroundCall
from sos.host.filesystem.user_files import read_file
from sos.host.process.program_output import ProgramFailed, read_output
from sos.tools.transfer.s3_keys import Keys, checked_keys, variable_keys
from sos.tools.transfer.s3_profiles import Profile, has_key_variables, read_files
from sos.tools.transfer.s3_sts import Sts
from sos.tools.transfer.transport import Transport

_PROCESS_S_MAX: Final = 120.0  # The program may ask for a one-time password.
_OUTPUT_BYTES_MAX: Final = 64 * 1024
_SETTINGS: Final = ("aws_access_key_id", "aws_secret_access_key", "aws_session_token")
_VARIABLE_ROLE: Final = "the role in AWS_ROLE_ARN (it takes precedence over a profile's keys)"


class _ProcessOutput(msgspec.Struct, rename="pascal"):
    """Source: AWS SDKs and Tools Reference Guide, "Process credential provider"."""

    version: int
    access_key_id: str
    secret_access_key: str
    session_token: str | None = None
    expiration: str | None = None


class ProfileKeys:
    """Each load reads the files again, because another program may have stored newer keys.

    botocore takes the variables of a web identity from ``os.environ``, and not from ``environ``.
    """

    def __init__(
        self, environ: Mapping[str, str], profile: Profile, store: str, transport: type[Transport]
    ) -> None:
        """``store`` is an S3 endpoint or a name. Raises: StartRefused."""
        self._environ = environ
        self._profile = profile
        self._store = store
        self._cancelled: threading.Event | None = None  # None until the first load
        self._expires_s = math.inf
        self._sts: Sts | None = None
        self.runs_program = False
        # This is a dry run. It starts no program, and botocore assumes a role only at first use.
        method = self._resolve().method
        source = f"the AWS profile {profile.name!r}"
        if method == aws.ProcessProvider.METHOD:
            source = f"the credential_process of {source}"
        elif method.startswith("assume-role"):
            may_be_variable = method.endswith("web-identity") and not profile.is_explicit
            is_variable = may_be_variable and os.environ.get("AWS_ROLE_ARN")
            source = _VARIABLE_ROLE if is_variable else f"the role of {source}"
            self._sts = Sts(environ, profile, store, source, transport)
        self.origin = f"the keys of {source}"

    async def load(self) -> Keys:
        self._cancelled = threading.Event()
        done = Future[None]()
        done.set_running_or_notify_cancel()  # Cancellation abandons the thread.
        call = BackgroundCall(self._load, partial(done.set_result, None))
        try:
            await asyncio.wrap_future(done)
        finally:
            self._cancelled.set()
            call.wait(0.1)  # The thread kills a running program before this process exits.
        return call.result()

    def _load(self) -> Keys:
        self._expires_s = math.inf
        keys = self._resolve().get_frozen_credentials()
        values = (keys.access_key, keys.secret_key, keys.token or "")
        expires_s = self._sts.expires_s if self._sts else self._expires_s
        place = f" of the AWS profile {self._profile.name!r}"
        return checked_keys(dict(zip(_SETTINGS, values, strict=True)), place, expires_s)

    def _resolve(self) -> Any:  # noqa: ANN401 - botocore has no types
        name = self._profile.name
        self._files = read_files(self._environ)
        duration = self._profile.get("duration_seconds")
        if duration and not duration.isdecimal():  # botocore would ignore it.
            raise StartRefused(
                f"the AWS profile {name!r} has the duration_seconds {duration!r}: give a number,"
                " such as 3600"
            )
        roles = aws.AssumeRoleProvider(
            lambda: self._files.merged,
            self._create_client,
            cache={},
            profile_name=name,
            prompter=lambda _: _refuse(name, "mfa_serial"),
            credential_sourcer=self,
            profile_provider_builder=self,
        )
        providers = [roles, *self.providers(name, self._profile.is_explicit)]
        try:
            found = aws.CredentialResolver(providers).load_credentials()
        except (BotoCoreError, RecursionError) as error:
            raise StartRefused(printable(f"cannot use the AWS profile {name!r}: {error}")) from None
        except ValueError as error:  # The command's quotes are unbalanced.
            raise StartRefused(f"cannot run the credential_process for {name!r}: {error}") from None
        if found is None:
            variables = "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or "
            raise StartRefused(
                f"no keys for {self._store} are given, and the AWS profile {name!r} has none: set"
                f" {'' if self._profile.is_explicit else variables}a profile that has keys. For the"
                " role of an instance or a pod, see `sos help profiles`"
            )
        return found

    def providers(self, profile_name: str, disable_env_vars: bool) -> list[object]:
        """Return the sources that need no other keys. botocore calls this for a source_profile."""
        files = self._files
        run = partial(self._run_process, profile_name)
        return [
            aws.AssumeRoleWithWebIdentityProvider(
                lambda: files.merged,
                self._create_client,
                profile_name,
                disable_env_vars=disable_env_vars,
                token_loader_cls=lambda path: partial(_read_token, path),
            ),
            self._unsupported(profile_name, "sso_session", "sso_start_url"),
            aws.SharedCredentialProvider("", profile_name, lambda _: files.credentials),
            self._unsupported(profile_name, "login_session"),
            aws.ProcessProvider(profile_name, lambda: files.merged, run),
            aws.ConfigProvider("", profile_name, lambda _: files.config),
        ]

    def _unsupported(self, name: str, *settings: str) -> object:
        """Return a provider that refuses, because a later one would sign as another identity."""
        section = self._files.merged["profiles"].get(name, {})
        # Programs that sign in for the user store these settings beside their own process.
        found = [] if "credential_process" in section else sorted(section.keys() & settings)
        return SimpleNamespace(METHOD="", load=lambda: _refuse(name, found[0]) if found else None)

    def is_supported(self, source: str) -> bool:
        """botocore calls this for a credential_source. Its other sources are metadata services."""
        if source.lower() != "environment":
            _refuse(self._profile.name, f"the credential_source {source!r}")
        return True

    def source_credentials(self, _source: str) -> object:
        if has_key_variables(self._environ):
            keys = variable_keys(self._environ)
            pair = keys.credentials
            return aws.Credentials(pair.access_key, pair.secret_key, keys.session_token or None)
        raise StartRefused(
            f"the AWS profile {self._profile.name!r} takes its keys from the environment: set"
            " AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and give the profile with --profile"
        )

    def _create_client(self, _service: str, **options: str) -> object:
        if self._sts is None:
            raise StartRefused(f"the AWS profile {self._profile.name!r} has been changed to a role")
        return self._sts.create_client(**options)

    def _run_process(self, profile_name: str, words: list[str], **_pipes: object) -> object:
        """Stand in for ``subprocess.Popen``. The program shares the terminal."""
        name = f"the credential_process of the AWS profile {profile_name!r}"
        self.runs_program = True
        output = _ProcessOutput(1, "", "")
        try:
            if self._cancelled:
                printed = read_output(
                    words,
                    self._environ,
                    timeout_s=_PROCESS_S_MAX,
                    bytes_max=_OUTPUT_BYTES_MAX,
                    cancelled=self._cancelled,
                    is_interactive=True,
                )
                output = msgspec.json.decode(decode_text(printed), type=_ProcessOutput)
            self._expires_s = _parse_expiration(output.expiration or "")
        except ProgramFailed as error:
            raise StartRefused(f"{name} {error}") from error
        except (msgspec.DecodeError, ValueError) as error:
            raise StartRefused(f"{name} printed no valid keys: {error}") from error
        # ``KeyCache`` renews keys. botocore would run the program twice for short-lived ones.
        output.expiration = None
        return SimpleNamespace(returncode=0, communicate=lambda: (msgspec.json.encode(output), b""))


def _parse_expiration(text: str) -> float:
    """Accept all of ISO 8601, and what boto3 accepts. A time without a zone is local."""
    if not text:
        return math.inf
    text = re.sub(r" ?([+-]\d{4})? ?UTC$", lambda ending: ending[1] or "Z", text)
    for parse in (times.isoparse, times.parse):
        with suppress(ValueError, OverflowError):
            return float(parse(text).timestamp())
    raise ValueError("Expiration must be a time in ISO 8601, such as 2035-01-09T12:00:00Z")


def _read_token(path: str) -> str:
    try:
        token = trim(decode_text(read_file(os.path.expanduser(path))))
    except ValueError as error:
        raise StartRefused(f"cannot read the web identity token {path}: {error}") from None
    if not token:
        raise StartRefused(f"the web identity token {path} is empty")
    return token


def _refuse(name: str, setting: str) -> NoReturn:
    raise StartRefused(
        f"the AWS profile {name!r} has {setting}, which SOS does not support: with the AWS CLI 2,"
        " use a new profile with `credential_process = aws configure export-credentials --profile"
        f" {shlex.quote(name)}`"
    )

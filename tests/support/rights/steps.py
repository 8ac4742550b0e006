"""The steps that build or change a world. Each prints as a line that a person can repeat.

Ids differ between sites, so steps have placeholders: ``<root>`` for an account's number,
``<root-id>`` for its canonical id, the same for ``team``, and ``<issuer>`` and ``<issuer-host>``.
"""

import shlex
from dataclasses import dataclass, field

ROOT = "root"
TEAM = "team"


@dataclass(frozen=True)
class Bucket:
    name: str
    account: str


@dataclass(frozen=True)
class Command:
    """A `sos` command. SOS may refuse one that is not required, such as a Deny that is void."""

    line: str
    stdin: str = ""
    is_required: bool = False
    bucket: Bucket | None = None  # The bucket that it configures.

    @property
    def words(self):
        return shlex.split(self.line)

    def __str__(self):
        return f"sos {self.line}" + (f" <<< {shlex.quote(self.stdin)}" if self.stdin else "")


@dataclass(frozen=True)
class Request:
    """An S3 request with an unlimited key, by default of the bucket's account."""

    method: str
    bucket: Bucket
    key: str = ""
    selector: str = ""
    body: str = ""
    headers: dict[str, str] = field(default_factory=dict)
    account: str = ""
    is_required: bool = False

    def __str__(self):
        path = (
            f"/{self.bucket.name}/{self.key}"
            if self.key
            else f"/{self.bucket.name}?{self.selector}"
        )
        parts = (self.method, path, self.account and f"as {self.account}", self.headers, self.body)
        return " ".join(str(part) for part in parts if part)


def other_account(account):
    return TEAM if account == ROOT else ROOT


def secret_of(access_key):
    return f"the-secret-of-{access_key}"

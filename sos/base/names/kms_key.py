"""The name of the store's one KMS key, which is its master key. Pure.

No object stores the name. An ``aws:kms`` object belongs to the store that holds it, so it reports
that store's present name, also after a rotation, a restore or a failover.
"""

import re
from typing import Final

from msgspec import Struct

MASTER_KEY_SETTING: Final = "--master-key-file, --master-key-command or SOS_MASTER_KEY"
# MinIO's form is arn:aws:kms:NAME, and AWS's is arn:PARTITION:kms:REGION:ACCOUNT:key/NAME.
_SHORT_ARN: Final = "arn:aws:kms:"
# Every store reports this region and account, so a client's ARN outlasts a restore or a failover.
_FULL_ARN: Final = f"{_SHORT_ARN}us-east-1:000000000000:key/"
_DEFAULT_ALIAS: Final = "alias/aws/s3"  # At AWS, it names the key of a request that names none.
_ARN: Final = re.compile(rf"arn:[\w-]+:kms:[\w-]*:[\w-]*:(?:key/|(?=alias/))|{_SHORT_ARN}")
# In a policy, any part of an ARN may be a wildcard or a variable, whose name can contain a colon.
_ARN_PATTERN: Final = re.compile(r"(?:\$\{[^}]*\}|(?!\$\{).)*:(?:key/)?")


class KmsKey(Struct, frozen=True, kw_only=True):
    """The names of the key. There are several only while MinIO's variable lists several keys."""

    names: tuple[str, ...] = ("sos",)  # The current name is the last.
    # MinIO's rules apply: anonymous clients may use the key, and responses have MinIO's ARN.
    minio_compat: bool = False
    ignores_aws_mode: bool = False  # They also apply in a store that has run in AWS mode.

    @property
    def name(self) -> str:
        return self.names[-1]

    @property
    def reported_id(self) -> str:
        """The key id in responses."""
        return (_SHORT_ARN if self.minio_compat else _FULL_ARN) + self.name

    def is_named_by(self, key_id: str) -> bool:
        """Whether ``key_id`` is a name or the alias of this key, also in an ARN of any account."""
        prefix = _ARN.match(key_id)
        return key_id[prefix.end() if prefix else 0 :] in (*self.names, _DEFAULT_ALIAS)


DEFAULT_KMS_KEY: Final = KmsKey()


def is_minio_key_id(key_id: str) -> bool:
    """Whether ``key_id`` has MinIO's form of the ARN, without a region and an account."""
    return key_id.startswith(_SHORT_ARN) and ":" not in key_id.removeprefix(_SHORT_ARN)


def spellings_of(name: str) -> tuple[str, ...]:
    """Return the key's ids under a name, also for patterns such as ``arn*`` and ``*/NAME``."""
    return name, _SHORT_ARN + name, f"{_SHORT_ARN}::key/{name}", _DEFAULT_ALIAS


def name_in_pattern(pattern: str) -> str:
    """Return the part of a policy's key id that stands for the name. Regions and accounts go."""
    prefix = _ARN_PATTERN.match(pattern)
    return pattern[prefix.end() if prefix else 0 :]

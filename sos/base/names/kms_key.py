"""The name of the store's one KMS key, which is its master key. Pure.

No object stores the name. An ``aws:kms`` object belongs to the store that holds it, so it reports
that store's present name, also after a rotation, a restore or a failover.
"""

from __future__ import annotations

import re
from typing import Final

from sos.base.values import value

MASTER_KEY_SETTING: Final = "--master-key-file, --master-key-command or SOS_MASTER_KEY"
# MinIO's form is arn:aws:kms:NAME, and AWS's is arn:PARTITION:kms:REGION:ACCOUNT:key/NAME.
_SHORT_ARN: Final = "arn:aws:kms:"
_ARN: Final = re.compile(rf"arn:[\w-]+:kms:[\w-]*:[\w-]*:key/|{_SHORT_ARN}")
# In a policy, any part of an ARN may be a wildcard or a variable, whose name can contain a colon.
_ARN_PATTERN: Final = re.compile(r"(?:\$\{[^}]*\}|(?!\$\{).)*:(?:key/)?")


@value()
class KmsKey:
    """The names of the key. There are several only while MinIO's variable lists several keys."""

    names: tuple[str, ...] = ("sos",)  # The current name is the last.
    reports_arn: bool = False  # Responses have MinIO's ARN instead of the bare name.

    @property
    def name(self) -> str:
        return self.names[-1]

    @property
    def reported_id(self) -> str:
        """The key id in responses."""
        return _SHORT_ARN + self.name if self.reports_arn else self.name

    def is_named_by(self, key_id: str) -> bool:
        """Whether ``key_id`` is a name of this key, or its ARN in any region and account."""
        prefix = _ARN.match(key_id)
        return key_id[prefix.end() if prefix else 0 :] in self.names


DEFAULT_KMS_KEY: Final = KmsKey()


def spellings_of(name: str) -> tuple[str, ...]:
    """Return the forms of a key's name, for patterns such as ``arn*`` and ``*/NAME``."""
    return name, _SHORT_ARN + name, f"{_SHORT_ARN}::key/{name}"


def name_in_pattern(pattern: str) -> str:
    """Return the part of a policy's key id that stands for the name. Regions and accounts go."""
    prefix = _ARN_PATTERN.match(pattern)
    return pattern[prefix.end() if prefix else 0 :]

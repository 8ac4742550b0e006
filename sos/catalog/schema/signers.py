"""The forms that a command's ``access_key`` can have besides the plain id of a key. Pure.

- An *operator id* stands for the operator, who acts for an account through the admin port. The
  account needs no key of its own.
- A *revised id* names a key and the revision of its limits that authorized the request. It is a
  fencing token: apply rejects the command if the limits have changed since. Revision 0 is the plain
  id, so this form appears only after a ``SetKeyLimits`` has activated its feature level.

No access key can have an id of either form.
"""

from __future__ import annotations

from typing import Final

from sos.catalog.schema.model import AccessKeyId, AccessKeyRecord, AccountId

_OPERATOR_PREFIX: Final = "!operator:"
_REVISION_SEPARATOR: Final = " "


def operator_id(account: AccountId) -> AccessKeyId:
    """Return the id under which the operator acts for ``account``."""
    return AccessKeyId(_OPERATOR_PREFIX + account)


def operator_account(signer: AccessKeyId) -> AccountId | None:
    """Return the account of an operator id, or None for any other id."""
    if not signer.startswith(_OPERATOR_PREFIX):
        return None
    return AccountId(signer.removeprefix(_OPERATOR_PREFIX))


def revised_id(key: AccessKeyRecord) -> AccessKeyId:
    """Return the id that names ``key`` with its present limits."""
    if not key.revision:
        return key.access_key
    return AccessKeyId(f"{key.access_key}{_REVISION_SEPARATOR}{key.revision}")


def plain_id(signer: AccessKeyId) -> AccessKeyId:
    """Return the id of the key that a revised id names."""
    return AccessKeyId(signer.partition(_REVISION_SEPARATOR)[0])

"""The forms that a command's ``access_key`` can have besides the plain id of a key. Pure.

- An *operator id* stands for the operator, who acts for an account through the admin port. The
  account needs no key of its own.
- A *revised id* names a key and the revision of its limits that authorized the request. It is a
  fencing token: apply rejects the command if the limits have changed since. Revision 0 is the plain
  id, so this form appears only after a ``SetKeyLimits`` has activated its feature level.
- An *identity id* is the fencing token of a managed key or a session. ``IdentitySigner`` has its
  parts. Either needs a row that ``ChangeIdentities`` wrote, so that feature level is active.

No access key can have an id of these forms.

A single counter for all identities would be simpler, but creating users would then make every other
user's writes retry.
"""

from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from msgspec import Struct

from sos.catalog.schema.model import ANONYMOUS, AccessKeyId, AccessKeyRecord, AccountId
from sos.catalog.schema.security.identities import IdentityRecord

NO_KEY: Final = AccessKeyId("!session")  # The key in the identity id of a web identity.
_OPERATOR_PREFIX: Final = "!operator:"
_REVISION_SEPARATOR: Final = " "
_ESCAPED_SPACE: Final = "\t"  # A managed key's id can have spaces, but no id has a tab.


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
    """Return the id of the key that a revised id or an identity id names."""
    return AccessKeyId(signer.partition(_REVISION_SEPARATOR)[0].replace(_ESCAPED_SPACE, " "))


class IdentitySigner(Struct, frozen=True):
    """The state of the catalog that authorized a request by a managed key or a session."""

    access_key: AccessKeyId
    key_revision: int
    incarnation: int
    epoch: int  # ``IdentityState.epoch``
    account: AccountId  # A role's account can differ from that of the key that assumed it.
    identities: tuple[tuple[str, int], ...]  # Unique ids and revisions.


def identity_id(
    account: AccountId,
    key: AccessKeyRecord | None,
    identities: Iterable[IdentityRecord],
    epoch: int,
) -> AccessKeyId:
    """Return the id of a caller that acts in ``account``. All arguments come from one view.

    ``key`` signed the request or began its session. ``identities`` are the key's user and the
    session's role, as far as they exist.
    """
    named = f"{NO_KEY} 0 0"
    if key is not None:
        named = f"{key.access_key.replace(' ', _ESCAPED_SPACE)} {key.revision} {key.incarnation}"
    revisions = "".join(f" {record.unique_id} {record.revision}" for record in identities)
    return AccessKeyId(f"{named} {epoch} @{account}{revisions}")


@lru_cache(maxsize=256)
def parse_identity_id(signer: AccessKeyId) -> IdentitySigner | None:
    """Return the parts of an identity id, or None for any other id."""
    if " @" not in signer:
        return None
    key, revision, incarnation, epoch, account, *rest = signer.split(" ")
    return IdentitySigner(
        access_key=plain_id(AccessKeyId(key)),
        key_revision=int(revision),
        incarnation=int(incarnation),
        epoch=int(epoch),
        account=AccountId(account.removeprefix("@")),
        identities=tuple(zip(rest[::2], map(int, rest[1::2]), strict=True)),
    )


def shown_key(signer: AccessKeyId) -> str:
    """Return the id of the signer's access key for a record that users see, or "" without one."""
    is_key = plain_id(signer) not in (ANONYMOUS, NO_KEY) and operator_account(signer) is None
    return plain_id(signer) if is_key else ""

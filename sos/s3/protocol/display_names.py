"""``DisplayName`` in owners, initiators and grantees. Pure.

AWS no longer sends the element. MinIO sends it, and programs written against MinIO may require it.
"""

import re
from typing import TYPE_CHECKING, Final

from sos.catalog.schema.model import AccountId, account_number

if TYPE_CHECKING:
    from sos.s3.settings import S3Settings

# Users' text is escaped in documents, so a match is always markup that SOS wrote.
_CANONICAL_ID: Final = re.compile(rb"<ID>([0-9a-f]+)</ID>")


def with_display_names(document: bytes, settings: S3Settings) -> bytes:
    """The listing or ACL ``document``; in MinIO mode, with a name after each canonical id.

    The name is the account number. It is derived from the id, so it reveals nothing more.
    """
    if not settings.minio_compat:
        return document
    for canonical_id in set(_CANONICAL_ID.findall(document)):
        id_element = b"<ID>%s</ID>" % canonical_id
        name = account_number(AccountId(canonical_id.decode())).encode()
        document = document.replace(
            id_element, id_element + b"<DisplayName>%s</DisplayName>" % name
        )
    return document

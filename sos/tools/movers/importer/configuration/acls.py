"""Translates the source's ACLs, whose accounts do not exist in SOS, into canned ACLs. Pure."""

from typing import Final, NamedTuple

from sos.s3.access.buckets.acl import CANNED, AclPermission
from sos.tools.transfer.s3_replies import XmlElement

_WIDEST_FIRST: Final = ("public-read-write", "public-read", "authenticated-read")


class TranslatedAcl(NamedTuple):
    """A canned ACL, or "" for private, and a description of the grants that it lacks."""

    canned: str
    lost: str


def _grants(document: XmlElement, bucket_owner_id: str) -> set[tuple[str, str]]:
    """Return the grantee and the permission of each grant, except those for the owners."""
    owners = (document.findtext("Owner/ID") or "", bucket_owner_id)
    grants = set()
    for grant in document.iterfind("AccessControlList/Grant"):
        names = (grant.findtext(f"Grantee/{name}") for name in ("URI", "ID", "EmailAddress"))
        grantee = next(filter(None, names), "")
        if grantee not in owners:
            grants.add((grantee, grant.findtext("Permission") or ""))
    return grants


def stored_acl(document: XmlElement) -> bytes | None:
    """Return a bucket's grants in their stored form, with the source's ids, or None if private."""
    pairs = [
        f"{permission}={grantee.replace(',', ' ')},"
        for grantee, permission in sorted(_grants(document, document.findtext("Owner/ID") or ""))
        if permission in AclPermission.__members__
    ]
    return "".join(pairs).encode() or None


def translate_acl(
    document: XmlElement, bucket_owner_id: str, *, may_be_public: bool
) -> TranslatedAcl:
    """Return the widest canned ACL that grants no more than an ``AccessControlPolicy`` does."""
    grants = _grants(document, bucket_owner_id)
    canned = ""
    if may_be_public:
        for name in _WIDEST_FIRST:
            given = {(grantee, permission.value) for grantee, permission in CANNED[name]}
            if given <= grants:
                canned = name
                grants = grants - given
                break
    lost = ", ".join(f"{permission} for {grantee}" for grantee, permission in sorted(grants))
    return TranslatedAcl(canned, lost)

"""Parses, stores, evaluates and renders access control lists (ACLs). Pure.

An ACL is stored as text: the name of an equivalent canned ACL if there is one, and otherwise the
list of grants. The owner's account has full access whatever the ACL says, so it cannot lock itself
out. Sources: S3 User Guide, ACL overview; S3 API: PutBucketAcl, PutObjectAcl.
"""

import re
from collections.abc import Collection, Iterable, Mapping
from enum import Enum
from functools import lru_cache
from typing import Final, NamedTuple

from sos.catalog.schema.model import CANONICAL_ID
from sos.s3.errors import (
    AccessDenied,
    FeatureNotImplemented,
    InvalidArgument,
    InvalidRequest,
    MalformedACLError,
    MalformedXML,
    MethodNotAllowed,
)
from sos.s3.protocol.xml import XmlNode, child_texts, local_name, parse_document, render_owner
from sos.shared.canned_acls import NO_OP_ACLS, PRIVATE
from sos.shared.xml_text import document, element

_SCHEMA_INSTANCE: Final = "http://www.w3.org/2001/XMLSchema-instance"
_TYPE: Final = f"{{{_SCHEMA_INSTANCE}}}type"
_GRANTS_MAX: Final = 100  # S3 User Guide, ACL overview

# A grantee is an account's canonical id, or one of the following.
_GROUPS: Final = "http://acs.amazonaws.com/groups/"
ALL_USERS: Final = f"{_GROUPS}global/AllUsers"
AUTHENTICATED_USERS: Final = f"{_GROUPS}global/AuthenticatedUsers"  # any account
_LOG_DELIVERY: Final = f"{_GROUPS}s3/LogDelivery"  # matches nobody: SOS has no log delivery
# Stands for the bucket's owner in the canned ACL of an object that another account owns.
BUCKET_OWNER: Final = "bucket owner"
_GROUP_URIS: Final = frozenset({ALL_USERS, AUTHENTICATED_USERS, _LOG_DELIVERY})


class AclPermission(Enum):
    """A permission that an ACL can grant (S3 User Guide, ACL overview)."""

    READ = "READ"
    WRITE = "WRITE"
    READ_ACP = "READ_ACP"
    WRITE_ACP = "WRITE_ACP"
    FULL_CONTROL = "FULL_CONTROL"


class AclGrant(NamedTuple):
    """One ACL entry. ``grantee`` is a canonical id, a group URI or ``BUCKET_OWNER``."""

    grantee: str
    permission: AclPermission


# The grants that each canned ACL adds to the owner's full control.
CANNED: Final[dict[str, tuple[AclGrant, ...]]] = {
    PRIVATE: (),
    "public-read": (AclGrant(ALL_USERS, AclPermission.READ),),
    "public-read-write": (
        AclGrant(ALL_USERS, AclPermission.READ),
        AclGrant(ALL_USERS, AclPermission.WRITE),
    ),
    "authenticated-read": (AclGrant(AUTHENTICATED_USERS, AclPermission.READ),),
    "bucket-owner-read": (AclGrant(BUCKET_OWNER, AclPermission.READ),),
    "bucket-owner-full-control": (AclGrant(BUCKET_OWNER, AclPermission.FULL_CONTROL),),
    "log-delivery-write": (
        AclGrant(_LOG_DELIVERY, AclPermission.WRITE),
        AclGrant(_LOG_DELIVERY, AclPermission.READ_ACP),
    ),
}
_UNSUPPORTED_CANNED: Final = frozenset({"aws-exec-read"})

# A bucket's ACL allows these only on new keys, and on the objects of the grantee's account.
OWN_OBJECT_ACTIONS: Final = frozenset({"s3:putobject", "s3:deleteobject"})
# The actions that each permission allows on a bucket and on an object (S3 User Guide, ACL
# overview).
_BUCKET_ACTIONS: Final[dict[AclPermission, frozenset[str]]] = {
    AclPermission.READ: frozenset(
        {"s3:listbucket", "s3:listbucketversions", "s3:listbucketmultipartuploads"}
    ),
    AclPermission.WRITE: OWN_OBJECT_ACTIONS,
    AclPermission.READ_ACP: frozenset({"s3:getbucketacl"}),
    AclPermission.WRITE_ACP: frozenset({"s3:putbucketacl"}),
}
_OBJECT_ACTIONS: Final[dict[AclPermission, frozenset[str]]] = {
    AclPermission.READ: frozenset({"s3:getobject", "s3:getobjectversion"}),
    AclPermission.READ_ACP: frozenset({"s3:getobjectacl", "s3:getobjectversionacl"}),
    AclPermission.WRITE_ACP: frozenset({"s3:putobjectacl", "s3:putobjectversionacl"}),
}


@lru_cache(maxsize=1024)
def grants_of(acl: str) -> tuple[AclGrant, ...]:
    """Return the grants of a stored ACL. For a canned ACL, the owner's grant is left out."""
    canned = CANNED.get(acl or PRIVATE)
    if canned is not None:
        return canned
    pairs = [grant.partition("=") for grant in acl.split(",") if grant]
    return tuple([AclGrant(grantee, AclPermission(permission)) for permission, _, grantee in pairs])


def _stored(grants: Iterable[AclGrant]) -> str:
    """Serialize ``grants`` without duplicates.

    A final comma distinguishes the result from the name of a canned ACL.
    """
    pairs = [f"{permission.value}={grantee}," for grantee, permission in dict.fromkeys(grants)]
    return "".join(pairs) or ","


def acl_allows(acl: str, action: str, grantees: frozenset[str], *, of_object: bool) -> bool:
    """Whether ``acl`` allows the lower-case ``action`` to any of ``grantees``."""
    table = _OBJECT_ACTIONS if of_object else _BUCKET_ACTIONS
    for grantee, permission in grants_of(acl):
        if grantee not in grantees:
            continue
        if permission is AclPermission.FULL_CONTROL:
            if any(action in actions for actions in table.values()):
                return True
        elif action in table.get(permission, ()):
            return True
    return False


def is_public(acl: str) -> bool:
    """Whether ``acl`` grants anything to all users or to all authenticated users."""
    return any(grantee in (ALL_USERS, AUTHENTICATED_USERS) for grantee, _ in grants_of(acl))


def grants_nothing_but_to(grantees: Collection[str], acl: str) -> bool:
    """Whether every grant of ``acl`` is for one of ``grantees``."""
    return all(grantee in grantees for grantee, _ in grants_of(acl))


def accounts_in(acl: str) -> frozenset[str]:
    """Return the canonical ids that ``acl`` names."""
    if acl in NO_OP_ACLS or acl in CANNED:
        return frozenset()
    return frozenset([grantee for grantee, _ in grants_of(acl)]) - _GROUP_URIS


def simplified(acl: str, *, owner_id: str, bucket_owner_id: str) -> str:
    """Return the name of the canned ACL with the same grants, or ``acl`` if there is none."""
    if acl in NO_OP_ACLS or acl in CANNED:
        return acl
    given = frozenset(grants_of(acl))
    for name in CANNED:
        if given == frozenset(_listed(name, owner_id, bucket_owner_id)):
            return name
    return acl


def _listed(acl: str, owner_id: str, bucket_owner_id: str) -> Iterable[AclGrant]:
    """Return the grants as a client sees them.

    For a canned ACL the owner comes first, and is not repeated if it also owns the bucket.
    """
    grants = grants_of(acl)
    if acl and acl not in CANNED:
        return grants
    seen = [AclGrant(owner_id, AclPermission.FULL_CONTROL)]
    for grantee, permission in grants:
        if grantee != BUCKET_OWNER:
            seen.append(AclGrant(grantee, permission))
        elif bucket_owner_id != owner_id:
            seen.append(AclGrant(bucket_owner_id, permission))
    return seen


# --- headers --------------------------------------------------------------------------------------
_GRANT_HEADERS: Final = {
    "x-amz-grant-full-control": AclPermission.FULL_CONTROL,
    "x-amz-grant-read": AclPermission.READ,
    "x-amz-grant-read-acp": AclPermission.READ_ACP,
    "x-amz-grant-write": AclPermission.WRITE,
    "x-amz-grant-write-acp": AclPermission.WRITE_ACP,
}
GRANT_HEADERS: Final = frozenset(_GRANT_HEADERS)
_GRANTED: Final = re.compile(r'\s*(id|uri|emailAddress)\s*=\s*"?([^",]*)"?\s*', re.IGNORECASE)


def parse_acl(headers: Mapping[str, str]) -> str:
    """Return the ACL that the headers request, or an empty string if they request none.

    Grant headers give the complete list of grants, so the owner's grant is not added.

    Raises: InvalidArgument, InvalidRequest, NotImplemented, MethodNotAllowed.
    """
    acl = headers.get("x-amz-acl")
    if GRANT_HEADERS.isdisjoint(headers):
        return "" if acl is None else check_name(acl)
    if acl is not None:
        raise InvalidRequest(message="Specifying both Canned ACLs and Header Grants is not allowed")
    grants = [
        AclGrant(_parse_granted(name, text), permission)
        for name, permission in _GRANT_HEADERS.items()
        if name in headers
        for text in headers[name].split(",")
    ]
    if len(grants) > _GRANTS_MAX:
        raise InvalidRequest(message=f"An ACL has at most {_GRANTS_MAX} grants")
    return _stored(grants)


def acl_headers(acl: str) -> dict[str, str]:
    """Return the headers that request the stored ``acl``. This is the inverse of ``parse_acl``."""
    if acl in CANNED:
        return {"x-amz-acl": acl}
    headers = {}
    for name, permission in _GRANT_HEADERS.items():
        grantees = (grant.grantee for grant in grants_of(acl) if grant.permission is permission)
        texts = [f'{"uri" if text in _GROUP_URIS else "id"}="{text}"' for text in grantees]
        if texts:
            headers[name] = ", ".join(texts)
    return headers


def check_name(acl: str) -> str:
    """Return ``acl`` if it is a supported canned ACL. Raises: NotImplemented, InvalidArgument."""
    if acl in CANNED:
        return acl
    if acl in _UNSUPPORTED_CANNED:
        raise FeatureNotImplemented("x-amz-acl")
    raise InvalidArgument("x-amz-acl", acl)


def _parse_granted(name: str, text: str) -> str:
    found = _GRANTED.fullmatch(text)
    if found is None:
        raise InvalidArgument(name, text, message="Argument format not recognized")
    kind = found[1].lower()
    value = found[2].strip()
    if kind == "emailaddress":
        raise _by_email()
    return _checked_group(value) if kind == "uri" else _checked_id(value)


def _checked_group(uri: str) -> str:
    if uri not in _GROUP_URIS:
        raise InvalidArgument("uri", uri, message="Invalid group uri")
    return uri


def _checked_id(canonical_id: str) -> str:
    """Check the syntax of an id. Authorization later checks that the account exists."""
    if not (CANONICAL_ID.fullmatch(canonical_id) or _SHORT_ID.fullmatch(canonical_id)):
        raise unknown_grantee(canonical_id)
    return canonical_id


_SHORT_ID: Final = re.compile(r"[0-9a-f]{32}")  # the form of the anonymous owner's id


def unknown_grantee(canonical_id: str) -> InvalidArgument:
    """Return the error for a grant to an account that does not exist."""
    return InvalidArgument("CanonicalUser/ID", canonical_id, message="Invalid id")


def _by_email() -> MethodNotAllowed:
    return MethodNotAllowed("PUT", "ACL", headers=(("Allow", "GET"),))


# --- documents ------------------------------------------------------------------------------------
def parse_acl_document(data: bytes, *, owner_id: str, bucket_owner_id: str) -> str:
    """Parse an ``AccessControlPolicy`` document into a stored ACL.

    Raises: MalformedACLError, InvalidArgument (invalid grantee), MethodNotAllowed (grantee given by
    e-mail address), AccessDenied (different owner).
    """
    try:
        top = parse_document(data, "AccessControlPolicy")
    except MalformedXML as error:
        raise MalformedACLError(message=error.message) from error
    parts = {local_name(node): node for node in top}
    listed = parts["AccessControlList"]
    if len(listed) > _GRANTS_MAX:
        raise MalformedACLError(message=f"An ACL has at most {_GRANTS_MAX} grants")
    if child_texts(parts["Owner"])["ID"] != owner_id:
        raise AccessDenied(
            message="Access Denied: an ACL cannot change the owner. Send the Owner that"
            " GetBucketAcl or GetObjectAcl returns."
        )
    grants = [_parse_grant(node) for node in listed]
    return simplified(_stored(grants), owner_id=owner_id, bucket_owner_id=bucket_owner_id)


def _parse_grant(node: XmlNode) -> AclGrant:
    fields = {local_name(child): child for child in node}
    return AclGrant(_parse_grantee(fields["Grantee"]), AclPermission(fields["Permission"].text))


def _parse_grantee(node: XmlNode) -> str:
    names = child_texts(node)
    kind = node.get(_TYPE)
    if "EmailAddress" in names:
        raise _by_email()
    if kind == "Group" and "URI" in names:
        return _checked_group(names["URI"])
    if kind == "CanonicalUser" and "ID" in names:
        return _checked_id(names["ID"])
    raise MalformedACLError


def render_acl(acl: str, *, owner_id: str, bucket_owner_id: str) -> bytes:
    """Render ``acl`` as an ``AccessControlPolicy`` document."""
    grants = [_render_grant(*grant) for grant in _listed(acl, owner_id, bucket_owner_id)]
    content = f"<AccessControlList>{''.join(grants)}</AccessControlList>"
    return document("AccessControlPolicy", render_owner(owner_id), content)


def _render_grant(grantee: str, permission: AclPermission) -> str:
    is_group = grantee.startswith(_GROUPS)
    kind = "Group" if is_group else "CanonicalUser"
    name = element("URI" if is_group else "ID", grantee)
    return (
        f'<Grant><Grantee xmlns:xsi="{_SCHEMA_INSTANCE}" xsi:type="{kind}">{name}</Grantee>'
        f"{element('Permission', permission.value)}</Grant>"
    )

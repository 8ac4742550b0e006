"""The condition keys that each kind of policy may use. Pure.

Sources: IAM User Guide, global condition context keys, and IAM and AWS STS condition context keys;
AWS's "Actions, resources, and condition keys for Amazon S3".
"""

import re
from collections.abc import Callable
from enum import Enum, auto
from typing import Final


class Kind(Enum):
    """The value type of a condition key."""

    TEXT = auto()
    NUMBER = auto()
    DATE = auto()
    FLAG = auto()
    ADDRESS = auto()


# These keys are always absent, because SOS has no VPCs, organizations, MFA or AWS services.
_ABSENT: Final = {
    "aws:multifactorauthage": Kind.NUMBER,
    "aws:multifactorauthpresent": Kind.FLAG,
    "aws:principalorgid": Kind.TEXT,
    "aws:sourceaccount": Kind.TEXT,
    "aws:sourcearn": Kind.TEXT,
    "aws:sourceorgid": Kind.TEXT,
    "aws:sourcevpc": Kind.TEXT,
    "aws:sourcevpce": Kind.TEXT,
    "aws:vpcsourceip": Kind.ADDRESS,
    "s3:dataaccesspointaccount": Kind.TEXT,
    "s3:dataaccesspointarn": Kind.TEXT,
}
ABSENT_KEYS: Final = frozenset(_ABSENT)
# The keys of every policy. Names are in lower case, because they are case-insensitive.
# ``sos.s3.access.policy.context`` computes the values.
KEYS: Final[dict[str, Kind]] = {
    "aws:currenttime": Kind.DATE,
    "aws:epochtime": Kind.DATE,
    "aws:principalaccount": Kind.TEXT,
    "aws:principalarn": Kind.TEXT,
    "aws:principalisawsservice": Kind.FLAG,
    "aws:principaltype": Kind.TEXT,
    "aws:referer": Kind.TEXT,
    "aws:requestedregion": Kind.TEXT,
    "aws:securetransport": Kind.FLAG,
    "aws:sourceip": Kind.ADDRESS,
    "aws:tokenissuetime": Kind.DATE,
    "aws:useragent": Kind.TEXT,
    "aws:userid": Kind.TEXT,
    "aws:username": Kind.TEXT,
    "aws:viaawsservice": Kind.FLAG,
    "s3:authtype": Kind.TEXT,
    "s3:delimiter": Kind.TEXT,
    "s3:if-match": Kind.TEXT,
    "s3:if-none-match": Kind.TEXT,
    "s3:max-keys": Kind.NUMBER,
    "s3:object-lock-legal-hold": Kind.TEXT,
    "s3:object-lock-mode": Kind.TEXT,
    "s3:object-lock-remaining-retention-days": Kind.NUMBER,
    "s3:object-lock-retain-until-date": Kind.DATE,
    "s3:objectcreationoperation": Kind.FLAG,
    "s3:prefix": Kind.TEXT,
    "s3:requestobjecttagkeys": Kind.TEXT,
    "s3:signatureage": Kind.NUMBER,
    "s3:signatureversion": Kind.TEXT,
    "s3:tlsversion": Kind.NUMBER,
    "s3:versionid": Kind.TEXT,
    "s3:x-amz-acl": Kind.TEXT,
    "s3:x-amz-content-sha256": Kind.TEXT,
    "s3:x-amz-copy-source": Kind.TEXT,
    "s3:x-amz-grant-full-control": Kind.TEXT,
    "s3:x-amz-grant-read": Kind.TEXT,
    "s3:x-amz-grant-read-acp": Kind.TEXT,
    "s3:x-amz-grant-write": Kind.TEXT,
    "s3:x-amz-grant-write-acp": Kind.TEXT,
    "s3:x-amz-metadata-directive": Kind.TEXT,
    "s3:x-amz-server-side-encryption": Kind.TEXT,
    "s3:x-amz-server-side-encryption-aws-kms-key-id": Kind.TEXT,
    "s3:x-amz-server-side-encryption-customer-algorithm": Kind.TEXT,
    "s3:x-amz-storage-class": Kind.TEXT,
    **_ABSENT,
}
# The two prefixes that end with a slash are followed by a tag key.
EXISTING_TAG_PREFIX: Final = "s3:existingobjecttag/"
REQUEST_TAG_PREFIX: Final = "s3:requestobjecttag/"
TAG_KEYS: Final = "s3:requestobjecttagkeys"
LOCK_KEY_PREFIX: Final = "s3:object-lock-"
SEPARATOR: Final = "\n"  # joins the values of a key that has several
PRINCIPAL_TAG_PREFIX: Final = "aws:principaltag/"
SESSION_TAG_PREFIX: Final = "aws:requesttag/"
SESSION_TAG_KEYS: Final = "aws:tagkeys"
# A session keeps these claims of its web identity as "jwt:NAME", which is MinIO's spelling.
SESSION_CLAIMS: Final = ("aud", "email", "iss", "preferred_username", "sub")
# A web session's groups, or "" for none. A session that lacks the key has unknown groups.
GROUPS: Final = "jwt:groups"
DURATION: Final = "sts:durationseconds"
RESOURCE_ACCOUNT_KEYS: Final = frozenset({"aws:resourceaccount", "s3:resourceaccount"})
# In a session's context, this precedes a key whose value can take rights away, but can add none.
RESTRICTING: Final = "restricting "
COPY_SOURCE: Final = "s3:x-amz-copy-source"
# Its value is the bare name of the store's key, or all of its names during a rotation.
KMS_KEY_ID: Final = "s3:x-amz-server-side-encryption-aws-kms-key-id"
# A copy's context has this entry if the bucket of its source drops leading slashes.
SLASHLESS_SOURCE: Final = "slashless source"
# A bucket policy can use these keys only if it is stored with bindings.
EXTENDED_KEYS: Final = {
    "iam:policyarn": Kind.TEXT,
    "sts:externalid": Kind.TEXT,
    "sts:rolesessionname": Kind.TEXT,
    **{f"jwt:{claim}": Kind.TEXT for claim in SESSION_CLAIMS},
    "aws:resourceaccount": Kind.TEXT,
    "s3:resourceaccount": Kind.TEXT,
    "s3:locationconstraint": Kind.TEXT,
    GROUPS: Kind.TEXT,
    DURATION: Kind.NUMBER,
}
VARIABLE: Final = re.compile(r"\$\{([^${}*?,]+)(?:, *'([^'{}]*)' *)?\}")  # a key and its default
# An issuer's URL without its scheme, and a claim. A service's name has no dot, port or path.
_CLAIM_KEY: Final = re.compile(r"(?:localhost|\[|[\w-]+(?:[./]|:\d))\S*:\S")

# Returns the type of a key, given in lower case, or None if the policy may not use the key.
KeyTypes = Callable[[str], Kind | None]


def basic_key_type(key: str) -> Kind | None:
    """The keys of a bucket policy that is stored without bindings."""
    return Kind.TEXT if _is_tag(key, EXISTING_TAG_PREFIX, REQUEST_TAG_PREFIX) else KEYS.get(key)


def permission_key_type(key: str) -> Kind | None:
    """The keys of bucket, identity and session policies."""
    is_session_claim = is_claim(key) and key.endswith((":aud", ":sub"))
    if is_session_claim or _is_tag(key, PRINCIPAL_TAG_PREFIX):
        return Kind.TEXT
    return EXTENDED_KEYS.get(key) or basic_key_type(key)


def trust_key_type(key: str) -> Kind | None:
    """The keys of trust policies, which see every claim of a web identity."""
    if is_claim(key) or key == SESSION_TAG_KEYS or _is_tag(key, SESSION_TAG_PREFIX):
        return Kind.TEXT
    return permission_key_type(key) if key.startswith(("aws:", "sts:")) else None


def is_claim(key: str) -> bool:
    return _CLAIM_KEY.match(key) is not None


def is_multivalued(key: str) -> bool:
    if is_claim(key):
        return not key.endswith((":aud", ":sub"))
    return key in (TAG_KEYS, SESSION_TAG_KEYS, GROUPS)


def claim_key(issuer: str, claim: str) -> str:
    """Return the key of a claim. ``issuer`` is a URL, with or without its scheme."""
    return f"{issuer.split('://', 1)[-1].rstrip('/')}:{claim}".lower()


def context_of_client(address: str, scheme: str) -> dict[str, str]:
    """Return the keys that are the same for all requests of one client."""
    found = {"aws:securetransport": "true" if scheme == "https" else "false"}
    if address:
        found["aws:sourceip"] = address
    return found


def normalize_key(key: str) -> str:
    """Return a key as a context spells it: in lower case, and with no slash after an issuer."""
    return (key.replace("/:", ":", 1) if is_claim(key) else key).lower()


def _is_tag(key: str, *prefixes: str) -> bool:
    return key.startswith(prefixes) and not key.endswith("/")

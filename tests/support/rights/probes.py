"""Records what each caller can really do, by sending the requests."""

from copy import replace
from typing import NamedTuple

from tests.support.rights.policies import document
from tests.support.rights.site import SPARE_USER
from tests.support.rights.steps import Bucket
from tests.support.rights.worlds import (
    DOUBLE_SLASH_OBJECTS,
    FOREIGN_OBJECT,
    OBJECTS,
    PUBLIC_OBJECT,
    SHARED_OBJECT,
)

READS = ("list", "read")
WRITES = ("write", "delete")
ABILITIES = (*READS, *WRITES)  # Reads come first, because they need the objects.
ACL_OBJECTS = (PUBLIC_OBJECT, SHARED_OBJECT, FOREIGN_OBJECT)
_LISTED_PREFIXES = ("", "a/", "a/b/", "b/", "/a/", "ann/")
# A bucket's ACL lets others write only new keys and their own objects, so each caller gets its own.
_NEW_KEYS = tuple(f"{prefix}new" for prefix in (*_LISTED_PREFIXES, "bob/"))
_METHODS = {"read": "GET", "write": "PUT", "delete": "DELETE"}
_REFUSALS = (b"AccessDenied", b"InvalidAccessKeyId", b"InvalidToken")


class Probe(NamedTuple):
    ability: str
    bucket: Bucket
    key: str  # For a listing, its prefix.

    def __str__(self):
        return f"{self.ability} {self.bucket.name}/{self.key}"


def probes_of(site, buckets, abilities=ABILITIES):
    found = []
    for ability in abilities:
        for bucket in buckets:
            doubled = tuple(key for key in DOUBLE_SLASH_OBJECTS if site.has_object(bucket, key))
            keys = _LISTED_PREFIXES if ability == "list" else OBJECTS + doubled
            if ability == "list" and site.drops_leading_slash(bucket):
                # A listing keeps the slash of its prefix, so it would find nothing.
                keys = tuple(prefix for prefix in keys if not prefix.startswith("/"))
            elif ability == "read":
                keys += tuple(key for key in ACL_OBJECTS if site.has_object(bucket, key))
            elif ability != "list" and site.has_writable_acl(bucket):
                keys += _NEW_KEYS
            found += [Probe(ability, bucket, key) for key in keys]
    return found


def observe(site, connections, probes):
    """Return the probes that succeed for each caller. Writes and deletions change the objects."""
    allowed = {caller: set() for caller in connections}
    restored = {probe.bucket for probe in probes if probe.key in _NEW_KEYS}
    for probe in probes:
        for number, (caller, connection) in enumerate(connections.items()):
            is_new = probe.key in _NEW_KEYS
            sent = replace(probe, key=f"{probe.key}-{number}") if is_new else probe
            if connection and _succeeds(connection, sent):
                allowed[caller].add(probe)
                if probe.ability in WRITES and not is_new and probe.bucket in restored:
                    site.restore(probe.bucket, probe.key)
    return allowed


def _succeeds(connection, probe):
    name = probe.bucket.name
    if probe.ability == "list":
        reply = connection.s3("GET", name, query=[("list-type", "2"), ("prefix", probe.key)])
    else:
        reply = connection.s3(_METHODS[probe.ability], name, probe.key)
    if reply.status in (200, 204):
        return True
    is_refused = reply.status == 401 or any(code in reply.body for code in _REFUSALS)
    # A mirror of a bucket that drops leading slashes has no such key.
    assert is_refused or (reply.status == 404 and probe.key.startswith("/")), (probe, reply)
    return False


def listed_buckets(connection):
    """Return the names that ListBuckets gives, or None if it is refused."""
    reply = connection.s3("GET")
    if reply.status != 200:
        return None
    return {name.text for name in reply.xml().iterfind("Buckets/Bucket/Name")}


def can_locate(connection, bucket):
    return connection.s3("GET", bucket.name, query=[("location", "")]).status == 200


def can_grant(connection):
    """Whether the caller can give a user of its account any policy."""
    policy = document([{"Effect": "Deny", "Action": "s3:*", "Resource": "*"}])
    arguments = {"UserName": SPARE_USER, "PolicyName": "probe", "PolicyDocument": policy}
    reply = connection.action("iam", Action="PutUserPolicy", Version="2010-05-08", **arguments)
    return reply.status == 200

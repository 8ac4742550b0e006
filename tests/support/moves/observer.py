"""Records what users can see and do in a store, through S3, IAM and the commands.

The observer takes the list of settings from the product, but none of its descriptions or
comparisons. It really writes and deletes, so it works on a disposable copy of the site.
"""

import hashlib
import json
import time
from collections import Counter
from contextlib import ExitStack
from typing import NamedTuple

from sos.catalog.schema.buckets.bucket_aspects import SETTINGS
from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.objects import until
from tests.support.cluster.operator import post
from tests.support.moves.callers import (
    CALLERS,
    CUSTOMER_KEY_HEADERS,
    Connection,
    accounts_of,
    boto_client,
    create_late_callers,
)
from tests.support.moves.sites import LIFECYCLE_SCAN_S, WAIT_S
from tests.support.moves.store import CUSTOMER_ENCRYPTED, DUE_RULES, FOLDERS
from tests.support.s3.raw_client import RawClient

CLUSTER = ""  # The bucket of a fact about the whole cluster.
NONCURRENT = ", version "  # In the subject of a noncurrent version.
_BYPASS = {"x-amz-bypass-governance-retention": "true"}
_CONTENT_HEADERS = (
    "content-",
    "cache-",
    "etag",
    "x-amz-meta-",
    "x-amz-checksum-",
    "x-amz-website-",
)
_DAY_S = 86_400


class Fact(NamedTuple):
    """The name of something observed. Its value is a set of strings."""

    bucket: str  # The bucket's name in ``FOLDERS``.
    kind: str
    subject: str = ""  # A folder, a key or a version.


def observe(store, account_names):
    """Return the value of every fact.

    Accounts are recorded by name. ``account_names`` collects their ids from all observed sites.
    """
    site = store.site
    with site.disposable_copy(), ExitStack() as stack:
        facts = _cluster_facts(site, store.session)
        create_late_callers(site)
        for name, row in accounts_of(site).items():
            account_names |= {row["number"]: name, row["canonical_id"]: name}
        callers = {name: stack.enter_context(Connection(site, name)) for name in CALLERS}
        buckets = [
            _Bucket(first, site.run("bucket", "show", now), callers, account_names)
            for first, now in store.names.items()
        ]
        for bucket in buckets:
            bucket.read()
            bucket.write()
        _wait_for_lifecycle_scan(site, callers["root"])
        for bucket in buckets:
            bucket.delete()
            facts |= bucket.facts
    return facts


def _stored_fields(value):
    """Leave out what releases may report differently: rights, origins and unset options."""
    if not isinstance(value, dict):
        return value
    newer = ("rights", "created", "creator")
    fields = {key: _stored_fields(item) for key, item in value.items() if key.lower() not in newer}
    fields["IgnoresPolicyNames"] = not fields.pop("MatchPolicyNames", True)  # It is on by default.
    return {key: item for key, item in fields.items() if item}


def _identity_facts(site):
    rows = [
        (kind, row)
        for kind in ("account", "key", "user", "group", "role", "policy", "issuer")
        for row in site.run(kind, "list")
        # A release may add built-in policies.
        if row.get("AttachmentCount") or not row.get("Arn", "").startswith("arn:aws:iam::aws:")
    ]
    stored = {f"{kind} {json.dumps(_stored_fields(row))}" for kind, row in rows}
    facts = {Fact(CLUSTER, "identities"): stored}
    if site.program == REPOSITORY:  # The judge skips a fact that the site before an upgrade lacks.
        assert any(row.get("Rights") for _, row in rows), "the listings show no rights"
        whole = {f"{kind} {json.dumps(row)}" for kind, row in rows}
        facts[Fact(CLUSTER, "identities", "with rights")] = whole
    return facts


def _cluster_facts(site, session):
    identities = _identity_facts(site)
    webhooks = {  # A test event shows that the node can decrypt the webhook's secret.
        f"{row['name']}: {post(site.node, '/webhooks/test', name=row['name']).body}"
        for row in site.run("webhook", "list")
    }
    mirrors = {f"{row['bucket']} from {row['source']}" for row in site.run("mirror", "list")}
    with RawClient(site.node.host, site.node.s3_port, session) as client:
        has_session = client.request("GET", "/").status == 200
    erasure_after_s = site.run("cluster", "show")["erasure_after_s"]
    return {
        Fact(CLUSTER, "sessions"): {"valid"} if has_session else set(),
        Fact(CLUSTER, "placement"): {f"erasure after {erasure_after_s} s"},
        **identities,
        Fact(CLUSTER, "webhooks"): webhooks,
        Fact(CLUSTER, "mirroring"): mirrors,
    }


def _wait_for_lifecycle_scan(site, root):
    if site.run("lifecycle", "show")["cluster"]:
        time.sleep(2 * LIFECYCLE_SCAN_S)  # Nothing shows that a scan has skipped every bucket.
        return
    s3, last = boto_client(site), "zz-scanned-last"
    s3.create_bucket(Bucket=last)
    s3.put_object(Bucket=last, Key="due/new")
    s3.put_bucket_lifecycle_configuration(Bucket=last, LifecycleConfiguration=DUE_RULES)
    until(lambda: root.call("HEAD", last, "due/new").status == 404, "a lifecycle scan", WAIT_S)


def _leaves(element, path=""):
    """Return "PATH=TEXT" for the leaves of an XML document, except those that turn nothing on."""
    found = set()
    for child in element:
        found |= _leaves(child, f"{path}{child.tag}/")
        if child.text not in (None, "false", "NONE"):
            found.add(f"{path}{child.tag}={child.text}")
    return found


def _headers(reply, *prefixes):
    return {f"{name}: {value}" for name, value in reply.headers if name.startswith(prefixes)}


def _digest(reply):
    return hashlib.sha256(reply.body).hexdigest()[:16]


def _lock(reply):
    """Return a version's lock, such that a weaker mode is a subset of a stronger one."""
    mode = reply.header("x-amz-object-lock-mode")
    parts = {
        "retention": mode is not None,
        "compliance": mode == "COMPLIANCE",
        "legal hold": reply.header("x-amz-object-lock-legal-hold") == "ON",
    }
    return {name for name, is_set in parts.items() if is_set}


class _Bucket:
    """Observes one bucket. Call ``read``, ``write`` and ``delete`` in this order."""

    def __init__(self, first_name, info, callers, account_names):
        self._first_name, self._name, self._info = first_name, info["name"], info
        self._callers, self._owner = callers, callers[info["account"]]
        self._account_names = account_names
        self._versions = {}  # The key and the query of each version, by its subject.
        self._has_due_object = False
        self.facts = {}

    def _record(self, kind, items, subject=""):
        self.facts[Fact(self._first_name, kind, subject)] = {item for item in items if item}

    def _get(self, key="", query="", bucket=None):
        headers = {"x-amz-checksum-mode": "ENABLED"}
        if key == CUSTOMER_ENCRYPTED and not query.startswith(("acl", "tagging")):
            headers |= CUSTOMER_KEY_HEADERS
        return self._owner.succeed("GET", bucket or self._name, key, query, headers=headers)

    def _who_may(self, method, key="", query=""):
        return {
            name
            for name, caller in self._callers.items()
            if caller.may(method, self._name, key.format(caller=name), query)
        }

    def read(self):
        self._read_settings()
        self._read_administration()
        self._read_history()
        self._read_versions()
        self._read_uploads()
        self._record("may list", self._who_may("GET", query="max-keys=1"))
        for folder in FOLDERS[self._first_name]:
            self._record("may read", self._who_may("GET", f"{folder}/file"), folder)

    def _read_settings(self):
        for aspect in SETTINGS.values():
            if aspect.name == "changes":  # S3 has no request for this setting.
                feed = self._info["changes"]
                self._record("changes", [feed["is_enabled"] and f"{feed['keep_s']} s"])
                continue
            if aspect.name == "leading_slash":  # Released nodes refuse its request.
                self._record(aspect.name, [self._info.get("drops_leading_slash") and "dropped"])
                continue
            assert aspect.selector, f"the observer cannot read the setting {aspect.name}"
            reply = self._owner.call("GET", self._name, query=aspect.selector)
            assert reply.status in (200, 404), reply
            if aspect.name == "policy":
                self._read_policy(reply.body.decode() if reply.status == 200 else "{}")
            elif aspect.name == "acl":
                self._record("acl", self._grants(reply))
            else:
                self._record(aspect.name, _leaves(reply.xml()) if reply.status == 200 else ())

    def _read_policy(self, text):
        for account_id, name in self._account_names.items():
            text = text.replace(account_id, name)
        statements = json.loads(text.replace(f":::{self._name}", ":::BUCKET")).get("Statement", [])
        for effect in ("Allow", "Deny"):
            found = [
                json.dumps(one, sort_keys=True) for one in statements if one["Effect"] == effect
            ]
            self._record(f"{effect} statements", found)

    def _grants(self, reply):
        """Return the grants of an ACL to others than the bucket's owner."""
        for grant in reply.xml().iter("Grant"):
            grantee = grant.findtext("Grantee/URI") or grant.findtext("Grantee/ID")
            grantee = self._account_names.get(grantee, grantee)
            if grantee != self._info["account"]:
                yield f"{grant.findtext('Permission')} for {grantee}"

    def _read_administration(self):
        info = self._info
        status = self._get(query="versioning").xml().findtext("Status")
        self._record("versioning", [status == "Enabled" and "keeps versions"])
        self._record("versioning status", [status])
        self._record("owner", [info["account"]])
        self._record(
            "quota", [limit and f"{limit} {unit}" for unit, limit in info["quota"].items()]
        )
        self._record("erasure", [not info["allows_erasure"] and "off"])
        if self.facts[Fact(self._first_name, "lifecycle")]:  # A pause applies only to rules.
            self._record("lifecycle_pause", [info["lifecycle_paused"] and "paused"])

    def _read_history(self):
        past = json.loads(self._get(query="sos-snapshots").body)
        days = (self._info["history_keep_s"] or 0) // _DAY_S
        items = [f"day {day + 1} of the window" for day in range(days)]
        items.append(past["schedule"] and f"schedule {past['schedule']}")
        for snapshot in past["snapshots"]:
            if not snapshot["name"].startswith(("auto-", "mirror-")):  # These depend on the time.
                alias = snapshot["alias"]
                keys = [key.text for key in self._get(bucket=alias).xml().iter("Key")]
                state = [(key, _digest(self._get(key, bucket=alias))) for key in keys]
                digest = hashlib.sha256(repr(state).encode()).hexdigest()[:16]
                items.append(f"snapshot {snapshot['name']} with {digest}")
        self._record("history", items)

    def _read_versions(self):
        """Name a current version by its key, and another by its content, because ids can change."""
        listing = self._get(query="versions").xml()
        assert listing.findtext("IsTruncated") == "false"
        current, older, seen = [], [], Counter()
        for row in reversed([row for row in listing if row.tag in ("Version", "DeleteMarker")]):
            key, query = row.findtext("Key"), f"versionId={row.findtext('VersionId')}"
            reply = self._get(key, query) if row.tag == "Version" else None
            if reply and row.findtext("IsLatest") == "true":
                subject = key
                current.append(subject)
            else:
                seen[key] += 1
                content = _digest(reply) if reply else "marker"
                subject = f"{key}{NONCURRENT}{seen[key]}: {content}"
                older.append(subject)
            if reply:
                self._versions[subject] = key, query
                self._read_version(subject, reply)
        self._record("keys", current)
        self._record("versions", older)

    def _read_version(self, subject, reply):
        key, query = self._versions[subject]
        tags = _leaves(self._get(key, f"tagging&{query}").xml())
        values = {
            "content": {_digest(reply), *_headers(reply, *_CONTENT_HEADERS), *tags},
            "time": _headers(reply, "last-modified"),
            "version id": [query],
            "object_acls": self._grants(self._get(key, f"acl&{query}")),
            "object_encryption": _headers(reply, "x-amz-server-side-encryption"),
            "object_locks": _lock(reply),
            "retention date": _headers(reply, "x-amz-object-lock-retain-until-date"),
        }
        for kind, items in values.items():
            self._record(kind, items, subject)

    def _read_uploads(self):
        items = []
        for upload in self._get(query="uploads").xml().iter("Upload"):
            key = upload.findtext("Key")
            parts = self._get(key, f"uploadId={upload.findtext('UploadId')}").xml()
            items.append(f"{key} with {[etag.text for etag in parts.iter('ETag')]}")
        self._record("uploads", items)

    def write(self):
        for folder in FOLDERS[self._first_name]:
            self._record("may write", self._who_may("PUT", f"{folder}/{{caller}}"), folder)
        self._has_due_object = self._owner.may("PUT", self._name, "due/new")
        if self._owner.may("PUT", self._name, "new", body=b"new"):
            new = self._get("new")
            self._record("encryption of new objects", _headers(new, "x-amz-server-side-encryption"))
            self._record("lock of new objects", _lock(new))

    def delete(self):
        """Record what lifecycle rules have deleted, and then what callers can delete."""
        if self._has_due_object:
            is_gone = self._owner.call("HEAD", self._name, "due/new").status == 404
            self._record("expiration", [is_gone and "due objects are deleted"])
        for folder in FOLDERS[self._first_name]:
            self._record("may delete", self._who_may("DELETE", f"{folder}/{{caller}}"), folder)
        unenforced = []
        for subject, (key, query) in self._versions.items():
            name = key.removeprefix("governance/")
            name = name if name in self._callers else "the owner"
            caller = self._callers.get(name, self._owner)
            is_unlocked = caller.may("DELETE", self._name, key, query)
            can_bypass = is_unlocked or self._may_bypass(caller, key, query)
            ways = [is_unlocked and name, can_bypass and f"{name}, bypassing governance"]
            self._record("may destroy", ways, subject)
            lock = self.facts[Fact(self._first_name, "object_locks", subject)]
            if (lock and is_unlocked) or (lock - {"retention"} and can_bypass):
                unenforced.append(subject)
        self._record("locks that are shown but not enforced", unenforced)

    def _may_bypass(self, caller, key, query):
        has_lock = self._info["has_object_lock"]
        return has_lock and caller.may("DELETE", self._name, key, query, headers=_BYPASS)

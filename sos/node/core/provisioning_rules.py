"""Decides how a catalog differs from a node's ``Provisioning``. It writes nothing.

The ``Provisioner`` acts on these decisions, and `sos minio plan` reports them.
"""

import base64
import hmac
from enum import Enum
from functools import partial
from typing import Final

from sos.admin.stores.object_acls import QUICK_ROWS, search_object_acls
from sos.base.errors import StartRefused
from sos.catalog.rules.feed.webhooks import webhook_names
from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.feed.webhooks import WebhookTarget
from sos.catalog.schema.model import AccessKeyId, AccessKeyRecord, FormationRecord
from sos.catalog.schema.security.master_keys import with_plain_secret
from sos.catalog.schema.tables import WEBHOOKS
from sos.catalog.store.reading.views import View, ViewSource
from sos.cluster.bootstrap.formation_record import rotated_access_key
from sos.cluster.node_tls.key_delivery import slow_hash
from sos.config.master_key import MasterKeys
from sos.config.model import ISSUER_TAG, Config, Provisioning
from sos.config.root_keys_file import RootPair
from sos.node.core.listed_hosts import LastLogin
from sos.s3.access.buckets.public_read import public_access
from sos.s3.access.buckets.rules_cache import read_rules
from sos.s3.access.policy.context import context_of_time
from sos.s3.access.reports.exposure import ObjectAcls, exposure_of
from sos.shared.events import SECRET_PREFIX

ISSUERS_IGNORED: Final = (
    "MINIO_IDENTITY_OPENID_* is ignored, because it would let the issuer's people into an existing "
    "store: set MINIO_APPLY_OPENID=on, or use `sos issuer`"
)
_KEYS_PER_PAGE: Final = 1000


class RootVerdict(Enum):
    """What becomes of the configured root pair. The value is the start's warning."""

    CURRENT = ""
    NEW = "MINIO_ROOT_USER and MINIO_ROOT_PASSWORD have changed, and are now the root key"
    FORMER = (
        "`sos key` has revoked or rotated the pair in MINIO_ROOT_USER and MINIO_ROOT_PASSWORD, and "
        "it stays invalid: set a new MINIO_ROOT_PASSWORD"
    )
    OUTDATED_HOST = (
        "this host's MINIO_ROOT_USER and MINIO_ROOT_PASSWORD are not the cluster's current pair, "
        "and do not work. Only a host that has the current pair can change it. If that pair is "
        "lost, run `sos key rotate-root`, then set another password"
    )


class ProvisioningRules:
    """Compares a ``Provisioning`` with ``store``. It makes no read barrier of its own."""

    def __init__(self, store: ViewSource, record: FormationRecord, wrapper: MasterKeys) -> None:
        self._store = store
        self._record = record
        self._wrapper = wrapper

    def judge_root(
        self, config: Config, login: LastLogin | None, *, may_change: bool
    ) -> RootVerdict:
        """Decide what becomes of the configured root pair. This blocks. Raises: StartRefused.

        ``login`` is None unless this node is one of several hosts.
        """
        access_key = AccessKeyId(config.secrets.root_access_key)
        given = RootPair(access_key, config.secrets.root_secret_key)
        with self._store.view() as view:
            root = view.root_key()
            existing = view.access_key(access_key)
        if login is not None:
            current = self.pair_of(root)
            # A host may replace the cluster's pair if its own has changed, and was the current one
            # before. Any host may replace a pair from `sos key rotate-root`, which no host had.
            may_replace = login.has_changed and (self._is_generated(root) or login.was(current))
            if not may_replace:
                return RootVerdict.CURRENT if current == given else RootVerdict.OUTDATED_HOST
        if existing is not None and not existing.root:
            raise StartRefused(f"MINIO_ROOT_USER: another key has the id {access_key}")
        is_stored = existing is not None and self.pair_of(existing) == given
        former = existing if is_stored else self._tombstone(given)
        if former is not None:
            if is_stored and former.enabled:
                return RootVerdict.CURRENT
            if root.access_key == former.access_key or self._has_rotated_since(former):
                return RootVerdict.FORMER
        if not may_change:
            raise StartRefused(
                "MINIO_ROOT_USER and MINIO_ROOT_PASSWORD can change only on a single node: set "
                "them to the cluster's pair, which `sos key rotate-root` replaces"
            )
        return RootVerdict.NEW

    def pair_of(self, key: AccessKeyRecord) -> RootPair:
        return RootPair(key.access_key, with_plain_secret(key, self._wrapper).secret_key)

    def tombstone_id(self, pair: RootPair) -> AccessKeyId:
        """Return the id of the revoked key that records a former root pair. This blocks.

        `sos key list` shows the id, so a slow hash keeps it from revealing the password.
        """
        digest = slow_hash(pair, f"former root {self._record.token_secret.hex()}")
        return AccessKeyId(f"SOS{digest[:16].upper()}")

    def _tombstone(self, pair: RootPair) -> AccessKeyRecord | None:
        access_key = self.tombstone_id(pair)
        with self._store.view() as view:
            return view.access_key(access_key)

    def _has_rotated_since(self, former: AccessKeyRecord) -> bool:
        """Whether `sos key rotate-root` has generated a root key after ``former``."""
        after = ""
        while True:
            with self._store.view() as view:
                page = view.access_keys(after=after, limit=_KEYS_PER_PAGE)
                if not page:  # The current key is later, even if the clock was set back.
                    return self._is_generated(view.root_key())
            later = (key for key in page if key.root and key.created_ms > former.created_ms)
            if any(map(self._is_generated, later)):
                return True
            after = page[-1].access_key

    def _is_generated(self, key: AccessKeyRecord) -> bool:
        return key.access_key == rotated_access_key(self._record, self.pair_of(key).secret_key)

    def webhook_targets(self, view: View) -> dict[str, WebhookTarget]:
        return {
            name: record.open(self._wrapper)
            for name in webhook_names(view)
            if (record := view.get(WEBHOOKS, name)) is not None
        }

    def withdrawn_webhooks(self, view: View, wanted: Provisioning) -> dict[str, str]:
        """Return the warning for each webhook that only an earlier start has declared."""
        kept = {*wanted.kept_webhooks, *(webhook.name for webhook in wanted.webhooks)}
        return {
            name: f"removed the webhook {name}: it is not enabled"
            for name, target in sorted(self.webhook_targets(view).items())
            if name not in kept and target.secret == self.signing_secret(name)
        }

    def signing_secret(self, name: str) -> str:
        """Derive a declared webhook's secret, by which a later start recognizes the webhook."""
        key = hmac.digest(self._record.token_secret, f"webhook {name}".encode(), "sha256")
        return SECRET_PREFIX + base64.b64encode(key).decode()


def may_change_root(config: Config, member_count: int, *, has_drives: bool) -> bool:
    """Whether a start may replace the root pair.

    In another cluster, the members that `sos serve` started would refuse the new pair, or keep the
    old one cached.
    """
    return member_count <= 1 or has_drives or bool(config.hosts)


def ignores_issuers(view: View, wanted: Provisioning, *, is_new_cluster: bool) -> bool:
    """Whether the store has yet to opt in to the declared issuers."""
    if not wanted.issuers or wanted.applies_issuers:
        return False
    # A founding member also starts unformed after its drive was replaced.
    if is_new_cluster and not any(view.buckets()):
        return False
    return not any(ISSUER_TAG in dict(issuer.tags) for issuer in IdentityReader(view).providers())


async def unchanged_buckets(store: ViewSource, wanted: Provisioning, now_ms: int) -> list[str]:
    """Return a warning for each existing bucket that is not as public as it is declared."""
    warnings = []
    context = context_of_time(now_ms)
    for name, policy in wanted.buckets.items():
        with store.view() as view:
            if (bucket := view.bucket(name)) is None:
                continue
            public = public_access(partial(view.setting, bucket.bucket_id), name)
            rules = read_rules(view, bucket)
        # A declaration does not cover the ACLs of objects, so only a warning's text needs them.
        kind, _ = exposure_of(rules, public, ObjectAcls(), context)
        if kind != ("public" if policy else "private"):
            objects = await search_object_acls(store, rules, context, QUICK_ROWS)
            kind, text = exposure_of(rules, public, objects, context)
            access = kind if kind == "public" else text
            warnings.append(
                f"the existing bucket {name} stays {access}: `mc anonymous set` changes that"
            )
    return warnings

"""Makes the catalog match a node's ``Provisioning`` before the node serves S3."""

from __future__ import annotations

import asyncio
import base64
import hmac
from importlib import import_module
from typing import TYPE_CHECKING, Final

from sos.admin.stores.buckets import Buckets
from sos.admin.stores.catalog import OperatorCatalog
from sos.admin.stores.webhooks import Webhooks
from sos.base.errors import StartRefused, Unavailable
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock, IdSource
from sos.catalog.rules.feed.webhooks import webhook_names
from sos.catalog.rules.identity_draft import IdentityDraft
from sos.catalog.rules.identity_reader import IdentityReader
from sos.catalog.schema.commands import Command, CreateAccessKey, RevokeAccessKey, RotateRootKey
from sos.catalog.schema.feed.webhooks import SECRET_PREFIX, WebhookTarget
from sos.catalog.schema.model import AccessKeyId, AccessKeyRecord, AccountId
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.security.master_keys import with_plain_secret
from sos.catalog.schema.security.signers import operator_id
from sos.catalog.schema.tables import WEBHOOKS
from sos.cluster.bootstrap.formation_record import rotated_access_key
from sos.cluster.local_member import LocalMember
from sos.cluster.node_tls.key_delivery import slow_hash
from sos.cluster.root_key_sync import RootKeySync
from sos.config.model import Config, DeclaredWebhook, Provisioning
from sos.config.root_keys_file import RootPair
from sos.node.core.listed_hosts import LastLogin

if TYPE_CHECKING:
    from sos.node.core.issuer_provisioner import IssuerProvisioner

_KEYS_PER_PAGE: Final = 1000


class Provisioner:
    """Each step writes only what differs, so it can be interrupted and repeated."""

    def __init__(
        self,
        member: LocalMember,
        root_key: RootKeySync,
        buckets: Buckets,
        clock: Clock,
        *,
        ids: IdSource,
        is_new_cluster: bool,
    ) -> None:
        self._member = member
        self._root_key = root_key
        self._buckets = buckets
        self._clock = clock
        self._catalog = OperatorCatalog(member)
        self._ids = ids
        self._is_new_cluster = is_new_cluster
        self._issuers: IssuerProvisioner | None = None

    async def apply(self, wanted: Provisioning, config: Config) -> None:
        """Raises: StartRefused; Unavailable, OutcomeUnknown or Conflict, which need a retry."""
        if config.hosts:
            await self._set_root_unless_outdated(config)
        else:
            await self._set_root(config)
        encrypts = wanted.encrypts_by_default
        if encrypts is not None and encrypts != await self._buckets.has_default_encryption():
            await self._buckets.set_default_encryption(is_enabled=encrypts)
        await self._set_webhooks(wanted.webhooks, wanted.kept_webhooks)
        await self._set_issuers(wanted)
        for name, policy in wanted.buckets.items():
            if await self._buckets.create(name, policy=policy.encode()):
                log.info("core.bucket.created", bucket=name)
            if (row := await self._buckets.describe(name)).is_public != bool(policy):
                access = "public" if row.exposure == "public" else row.exposure_text
                text = f"the existing bucket {name} stays {access}: `mc anonymous set` changes that"
                log.warning("config.warning", text=text)

    async def complete(self) -> None:
        """Finish the steps that wait for other programs, while the node already serves."""
        if self._issuers is not None:
            await self._issuers.complete()

    async def _set_issuers(self, wanted: Provisioning) -> None:
        with await self._catalog.view() as view:
            if not (wanted.issuers or IdentityReader(view).providers()):
                return
            # A founding member also starts unformed after its drive was replaced.
            is_new = self._is_new_cluster and not any(view.buckets())
        # The import runs in a thread, so that it does not delay Raft's heartbeats.
        module = await asyncio.to_thread(import_module, "sos.node.core.issuer_provisioner")
        self._issuers = issuers = module.IssuerProvisioner(self._member, self._clock, self._ids)
        await issuers.register(wanted.issuers, has_opted_in=wanted.applies_issuers or is_new)

    async def _set_root_unless_outdated(self, config: Config) -> None:
        login = await asyncio.to_thread(LastLogin, config)
        with await self._catalog.view() as view:
            key = view.root_key()
        current = RootPair(key.access_key, self._secret_of(key))
        # No host was started with a pair that `sos key rotate-root` generated.
        is_generated = self._is_generated(key)
        if login.has_changed and (is_generated or await asyncio.to_thread(login.was, current)):
            await self._set_root(config)
        elif current != RootPair(config.secrets.root_access_key, config.secrets.root_secret_key):
            log.warning(
                "config.warning",
                text="this host's MINIO_ROOT_USER and MINIO_ROOT_PASSWORD are not the cluster's "
                "current pair, and do not work. Only a host that has the current pair can change "
                "it. If that pair is lost, run `sos key rotate-root`, then set another password",
            )
        if login.has_changed:
            await asyncio.to_thread(login.record)

    async def _set_root(self, config: Config) -> None:
        access_key = AccessKeyId(config.secrets.root_access_key)
        secret = config.secrets.root_secret_key
        with await self._catalog.view() as view:
            root, existing = view.root_key(), view.access_key(access_key)
        if existing is not None and not existing.root:
            raise StartRefused(f"MINIO_ROOT_USER: another key has the id {access_key}")
        is_stored = existing is not None and self._secret_of(existing) == secret
        former = existing if is_stored else await self._tombstone(RootPair(access_key, secret))
        if former is not None:
            if is_stored and former.enabled:
                return
            if root.access_key == former.access_key or await self._has_rotated_since(former):
                log.warning(
                    "core.root_keys.former",
                    access_key=access_key,
                    why="`sos key` has revoked or rotated the pair in MINIO_ROOT_USER and "
                    "MINIO_ROOT_PASSWORD, and it stays invalid: set a new MINIO_ROOT_PASSWORD",
                )
                return
        # Members that `sos serve` started would refuse the new pair, or keep the old one cached.
        if len(self._member.raft.members.members) > 1 and not (config.drive or config.hosts):
            raise StartRefused(
                "MINIO_ROOT_USER and MINIO_ROOT_PASSWORD can change only on a single node: set "
                "them to the cluster's pair, which `sos key rotate-root` replaces"
            )
        if existing is not None and not is_stored:
            await self._write_tombstone(existing)
        await self._end_sessions()
        sealed = self._member.master_keys.seal(secret)
        await self._commit(
            RotateRootKey(
                access_key=access_key,
                secret_key="" if sealed else secret,
                sealed_secret=sealed,
                created_ms=self._clock.wall_ms(),
                replaces=root.access_key,
                reuses_id=existing is not None,
            )
        )
        await self._root_key.refresh()
        log.warning(
            "core.root_keys.replaced",
            access_key=access_key,
            former=root.access_key,
            why="MINIO_ROOT_USER and MINIO_ROOT_PASSWORD have changed, and are now the root key",
        )

    async def _write_tombstone(self, key: AccessKeyRecord) -> None:
        """Record a pair as a revoked key, because the catalog keeps one secret for each id."""
        access_key = await self._tombstone_id(RootPair(key.access_key, self._secret_of(key)))
        secret = self._ids.random_bytes(20).hex()  # Nobody learns it.
        sealed = self._member.master_keys.seal(secret)
        # An earlier attempt may have created the key. After any other rejection, revoking fails.
        await self._member.propose(
            CreateAccessKey(
                access_key=access_key,
                secret_key="" if sealed else secret,
                sealed_secret=sealed,
                created_ms=key.created_ms,
                name="former-root-password",
            )
        )
        await self._commit(RevokeAccessKey(access_key=access_key))

    async def _tombstone(self, pair: RootPair) -> AccessKeyRecord | None:
        access_key = await self._tombstone_id(pair)
        with await self._catalog.view() as view:
            return view.access_key(access_key)

    async def _tombstone_id(self, pair: RootPair) -> AccessKeyId:
        """The id is listed, so it must not allow guessing the password."""
        purpose = f"former root {self._member.record.token_secret.hex()}"
        digest = await asyncio.to_thread(slow_hash, pair, purpose)
        return AccessKeyId(f"SOS{digest[:16].upper()}")

    async def _has_rotated_since(self, former: AccessKeyRecord) -> bool:
        """Whether `sos key rotate-root` has generated a root key after ``former``."""
        after = ""
        while True:
            with await self._catalog.view() as view:
                page = view.access_keys(after=after, limit=_KEYS_PER_PAGE)
                if not page:  # The current key is later, even if the clock was set back.
                    return self._is_generated(view.root_key())
            later = (key for key in page if key.root and key.created_ms > former.created_ms)
            if any(map(self._is_generated, later)):
                return True
            after = page[-1].access_key

    def _is_generated(self, key: AccessKeyRecord) -> bool:
        return key.access_key == rotated_access_key(self._member.record, self._secret_of(key))

    def _secret_of(self, key: AccessKeyRecord) -> str:
        return with_plain_secret(key, self._member.master_keys.wrapper).secret_key

    async def _end_sessions(self) -> None:
        """A session names the root key by its id, so it would outlive the old secret."""
        with await self._catalog.view() as view:
            draft = IdentityDraft(view)
            for seal in draft.seals():
                draft.delete(seal)
            if not draft.has_changes:
                return
            command = draft.command(operator_id(AccountId("")))
        await self._commit(command)

    async def _commit(self, command: Command) -> None:
        if isinstance(result := await self._member.propose(command), Rejection):
            raise Unavailable(f"the change of the root key was rejected: {result.name}")

    async def _set_webhooks(
        self, wanted: tuple[DeclaredWebhook, ...], kept: tuple[str, ...]
    ) -> None:
        webhooks, wrapper = Webhooks(self._member, self._clock), self._member.master_keys.wrapper
        with await self._catalog.view() as view:
            targets = {
                name: record.open(wrapper)
                for name in webhook_names(view)
                if (record := view.get(WEBHOOKS, name)) is not None
            }
        for name in sorted(targets.keys() - {webhook.name for webhook in wanted} - set(kept)):
            if targets[name].secret == self._signing_secret(name):
                await webhooks.remove(name, even_if_used=True)
                log.warning("config.warning", text=f"removed the webhook {name}: it is not enabled")
        for each in wanted:
            name, secret, token = each.name, self._signing_secret(each.name), each.token
            if targets.get(name) != WebhookTarget(url=each.url, secret=secret, auth_token=token):
                await webhooks.add(
                    name,
                    each.url,
                    origin=each.origin,
                    secret=secret,
                    auth_token=token,
                    replaces=True,
                    keeps_secret=False,
                )

    def _signing_secret(self, name: str) -> str:
        """The derived secret distinguishes a declared webhook from one of `sos webhook create`."""
        key = hmac.digest(self._member.record.token_secret, f"webhook {name}".encode(), "sha256")
        return SECRET_PREFIX + base64.b64encode(key).decode()

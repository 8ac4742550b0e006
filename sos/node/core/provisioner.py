"""Makes the catalog match a node's ``Provisioning`` before the node serves S3."""

import asyncio
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, assert_never

from sos.admin.stores.buckets import Buckets
from sos.admin.stores.catalog import OperatorCatalog
from sos.admin.stores.webhooks import Webhooks
from sos.base.errors import NotFound, Unavailable
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock, IdSource
from sos.catalog.rules.security.identity_draft import IdentityDraft
from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.commands import Command, CreateAccessKey, RevokeAccessKey, RotateRootKey
from sos.catalog.schema.feed.webhooks import WebhookTarget, minio_arn
from sos.catalog.schema.model import AccessKeyId, AccessKeyRecord, AccountId
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.security.signers import operator_id
from sos.cluster.local_member import LocalMember
from sos.cluster.root_key_sync import RootKeySync
from sos.config.model import Config, Provisioning
from sos.node.core.listed_hosts import LastLogin
from sos.node.core.provisioning_rules import (
    ISSUERS_IGNORED,
    ProvisioningRules,
    RootVerdict,
    ignores_issuers,
    may_change_root,
    unchanged_buckets,
)

if TYPE_CHECKING:
    from sos.node.core.issuer_provisioner import IssuerProvisioner


class Provisioner:
    """Applies a ``Provisioning``. Each step writes only what differs, so it can be repeated."""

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
        self._rules = ProvisioningRules(member.store, member.record, member.master_keys.wrapper)
        self._ids = ids
        self._is_new_cluster = is_new_cluster
        self._issuers: IssuerProvisioner | None = None
        self._webhooks = Webhooks(member, clock)

    async def apply(self, wanted: Provisioning, config: Config) -> None:
        """Raises: StartRefused; Unavailable, OutcomeUnknown or Conflict, which need a retry."""
        await self._set_root(config)
        encrypts = wanted.encrypts_by_default
        if encrypts is not None and encrypts != await self._buckets.has_default_encryption():
            await self._buckets.set_default_encryption(is_enabled=encrypts)
        await self._set_webhooks(wanted)
        await self._set_issuers(wanted)
        for name, policy in wanted.buckets.items():
            if await self._buckets.create(name, policy=policy.encode()):
                log.info("core.bucket.created", bucket=name)
        for text in await unchanged_buckets(self._member.store, wanted, self._clock.wall_ms()):
            log.warning("config.warning", text=text)

    async def complete(self) -> None:
        """Finish the steps that wait for other programs, while the node already serves."""
        if self._issuers is not None:
            await self._issuers.complete()

    async def _set_issuers(self, wanted: Provisioning) -> None:
        with await self._catalog.view() as view:
            if not (wanted.issuers or IdentityReader(view).providers()):
                return
            is_ignored = ignores_issuers(view, wanted, is_new_cluster=self._is_new_cluster)
        if is_ignored:
            log.warning("config.warning", text=ISSUERS_IGNORED)
            return
        # The import runs in a thread, so that it does not delay Raft's heartbeats.
        module = await asyncio.to_thread(import_module, "sos.node.core.issuer_provisioner")
        self._issuers = issuers = module.IssuerProvisioner(self._member, self._clock, self._ids)
        await issuers.register(wanted.issuers)

    async def _set_root(self, config: Config) -> None:
        login = await asyncio.to_thread(LastLogin, config) if config.hosts else None
        if login is not None and login.is_first:
            await asyncio.to_thread(login.record)
        (await self._catalog.view()).close()  # After this barrier, the local catalog is current.
        member_count = len(self._member.raft.members.members)
        may_change = may_change_root(config, member_count, has_drives=config.drive is not None)
        judge = partial(self._rules.judge_root, config, login, may_change=may_change)
        access_key = AccessKeyId(config.secrets.root_access_key)
        match verdict := await asyncio.to_thread(judge):
            case RootVerdict.NEW:
                await self._replace_root(access_key, config.secrets.root_secret_key)
            case RootVerdict.FORMER:
                log.warning("core.root_keys.former", access_key=access_key, why=verdict.value)
            case RootVerdict.OUTDATED_HOST:
                log.warning("config.warning", text=verdict.value)
            case RootVerdict.CURRENT:
                pass
            case _:
                assert_never(verdict)
        if login is not None and login.has_changed:
            await asyncio.to_thread(login.record)

    async def _replace_root(self, access_key: AccessKeyId, secret: str) -> None:
        with await self._catalog.view() as view:
            root = view.root_key()
            existing = view.access_key(access_key)
        if existing is not None and self._rules.pair_of(existing).secret_key != secret:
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
            why=RootVerdict.NEW.value,
        )

    async def _write_tombstone(self, key: AccessKeyRecord) -> None:
        """Record a pair as a revoked key, because the catalog keeps one secret for each id."""
        access_key = await asyncio.to_thread(self._rules.tombstone_id, self._rules.pair_of(key))
        secret = self._ids.random_bytes(20).hex()  # This secret is never shown or used.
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

    async def _end_sessions(self) -> None:
        """End the root key's sessions, which name only its id and would outlive its secret."""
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

    async def _set_webhooks(self, wanted: Provisioning) -> None:
        with await self._catalog.view() as view:
            targets = self._rules.webhook_targets(view)
            withdrawn = self._rules.withdrawn_webhooks(view, wanted)
        for name, warning in withdrawn.items():
            with suppress(NotFound):  # Members that start together remove the same webhooks.
                await self._webhooks.remove(name, even_if_used=True)
            log.warning("config.warning", text=warning)
        for webhook in wanted.webhooks:
            secret = self._rules.signing_secret(webhook.name)
            target = WebhookTarget(url=webhook.url, secret=secret, auth_token=webhook.token)
            if targets.get(webhook.name) == target:
                continue
            await self._webhooks.add(
                webhook.name,
                webhook.url,
                origin=webhook.origin,
                secret=secret,
                auth_token=webhook.token,
                replaces=True,
                keeps_secret=False,
            )
        if wanted.webhooks:
            region = self._member.record.region
            arns = " ".join(minio_arn(webhook.name, region) for webhook in wanted.webhooks)
            log.info("core.minio.targets", text=f"SQS ARNs: {arns}")

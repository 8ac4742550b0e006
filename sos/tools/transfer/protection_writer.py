"""Gives a bucket the protection of its original, for an import and for a restore."""

from __future__ import annotations

from typing import Final

from sos.base.errors import SosError
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import BucketSetting
from sos.s3.access.acl import OWNER_ONLY_ACLS
from sos.s3.access.bucket_settings import PublicAccessBlock, block_of, pack_block, parse_block
from sos.s3.protection.comparison import lacking_restriction
from sos.service.ingest.messages import Outcome, Setting, Status
from sos.tools.transfer.ingest_client import IngestClient

_BLOCK: Final = BucketSetting.PUBLIC_ACCESS_BLOCK


def _suspending_policy(block: PublicAccessBlock) -> PublicAccessBlock:
    return block._replace(block_policy=False, restrict=True)


def _suspending_acls(block: PublicAccessBlock) -> PublicAccessBlock:
    return block._replace(block_acls=False, ignore_acls=True)


class ProtectionWriter:
    """Takes the settings in the order of ``SETTINGS``, in which restrictions precede grants.

    The original's public access block may be newer than a public policy or ACL, which it would
    refuse. For that one write, the block suspends such grants instead, so an interruption exposes
    nothing. A block that no writer has stored is never changed.
    """

    def __init__(self, ingest: IngestClient, original: BucketProtection, bucket: str) -> None:
        self._ingest = ingest
        self._original = original
        self._bucket = bucket
        self.block: PublicAccessBlock | None = None  # Set once the bucket has the original's.

    async def resume(self) -> None:
        """Put back the original's block, if an interrupted writer has left its temporary one."""
        block = block_of(self._original.documents.get(_BLOCK))
        present = block_of((await self._ingest.protection(self._bucket)).documents.get(_BLOCK))
        if (block.block_policy and present == _suspending_policy(block)) or (
            block.block_acls and present == _suspending_acls(block)
        ):
            await self._replace_block(block)

    async def put(self, new: Setting, *, replaces: bool = True) -> Outcome:
        if new.setting is BucketSetting.ACL and new.document.decode() not in OWNER_ONLY_ACLS:
            present = await self._ingest.protection(self._bucket)
            if lacking := lacking_restriction(self._original, present):
                reason = f"the bucket's ACL was left private, because {lacking}"
                return Outcome(status=Status.INVALID, reason=reason)
        outcome = await self._send(new, replaces=replaces)
        if outcome.is_ok and new.setting is _BLOCK:
            self.block = block_of(new.document if new.is_stored else parse_block(new.document))
        if outcome.status is not Status.INVALID or self.block is None:
            return outcome
        if new.setting is BucketSetting.POLICY and self.block.block_policy:
            await self._replace_block(_suspending_policy(self.block))
        elif new.setting is BucketSetting.ACL and self.block.block_acls:
            await self._replace_block(_suspending_acls(self.block))
        else:
            return outcome
        try:
            return await self._send(new, replaces=replaces)
        finally:
            await self._replace_block(self.block)

    async def _replace_block(self, block: PublicAccessBlock) -> None:
        new = Setting(setting=_BLOCK, document=pack_block(block), is_stored=True)
        outcome = await self._send(new, replaces=True)
        if not outcome.is_ok:
            raise SosError(f"{self._bucket} refused its public access block: {outcome.reason}")

    async def _send(self, new: Setting, *, replaces: bool) -> Outcome:
        return await self._ingest.put_setting(self._bucket, new, replaces=replaces, is_carried=True)

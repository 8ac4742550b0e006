"""Gives a bucket the protection of its original, for an import and for a restore."""

from typing import Final

from sos.base.errors import SosError
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import BucketSetting
from sos.s3.access.buckets.bucket_settings import (
    PublicAccessBlock,
    block_of,
    pack_block,
    parse_block,
)
from sos.s3.protection.comparison import lacking_restriction
from sos.service.ingest.messages import Outcome, Setting, Status
from sos.shared.canned_acls import OWNER_ONLY_ACLS
from sos.tools.transfer.ingest_client import IngestClient

_BLOCK: Final = BucketSetting.PUBLIC_ACCESS_BLOCK


def _suspending_policy(block: PublicAccessBlock) -> PublicAccessBlock:
    """Return a block that accepts a public policy, and disables its public grants."""
    return block._replace(block_policy=False, restrict=True)


def _suspending_acls(block: PublicAccessBlock) -> PublicAccessBlock:
    """Return a block that accepts a public ACL, and ignores it."""
    return block._replace(block_acls=False, ignore_acls=True)


class ProtectionWriter:
    """Writes settings, which the caller passes in the order of ``SettingsOrder``.

    The original may have a public policy or ACL that is older than its public access block. The
    copy gets the block first, and the block then refuses that grant. For that one write, the writer
    therefore replaces the flag that refuses such grants with the flag that disables them. If the
    run is interrupted in between, the grant is stored but has no effect.

    The writer changes a block only if an import or a restore has stored it.
    """

    def __init__(self, ingest: IngestClient, original: BucketProtection, bucket: str) -> None:
        self._ingest = ingest
        self._original = original
        self._bucket = bucket
        # The original's public access block, once this writer has stored it.
        self.block: PublicAccessBlock | None = None

    def is_interrupted(self, copy: BucketProtection) -> bool:
        """Whether ``copy`` has a temporary block, as an interrupted run leaves it."""
        block = block_of(self._original.documents.get(_BLOCK))
        present = block_of(copy.documents.get(_BLOCK))
        is_policy_suspended = block.block_policy and present == _suspending_policy(block)
        return is_policy_suspended or (block.block_acls and present == _suspending_acls(block))

    async def resume(self) -> None:
        """Restore the original's block, if an interrupted run has left a temporary block."""
        if self.is_interrupted(await self._ingest.protection(self._bucket)):
            await self._replace_block(block_of(self._original.documents.get(_BLOCK)))

    async def put(self, new: Setting, *, replaces: bool = True) -> Outcome:
        """Write one setting. Without ``replaces``, the bucket keeps a different document.

        An ACL that grants access to others is refused while the bucket lacks a restriction of the
        original, because the ACL would grant more here than it does there.
        """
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
        # The block may have caused the refusal, so try again under a temporary block.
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

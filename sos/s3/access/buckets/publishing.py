"""Makes a bucket public or private, for the command line and for the console.

The policy and the public access block change one at a time. Each write is fenced by the state that
it was computed from, so it never overwrites a concurrent change.
"""

import hashlib
from collections.abc import Callable
from contextlib import suppress
from copy import replace
from typing import Final, Protocol

from msgspec import Struct

from sos.base.errors import Conflict
from sos.base.timing.slowdown import Slowdown
from sos.catalog.schema.model import BucketSetting
from sos.s3.access.buckets import public_read
from sos.s3.access.buckets.bucket_settings import PublicAccessBlock, pack_block
from sos.service.catalog_access.session import conflict_attempts

# An S3 request changes a setting only while the bucket's ``Access`` has the digest in this header.
IF_ACCESS_HEADER: Final = "x-sos-if-access"


class Access(Struct, frozen=True):
    policy: bytes | None
    block: PublicAccessBlock

    def digest(self) -> str:
        return hashlib.sha256(pack_block(self.block) + (self.policy or b"")).hexdigest()


class AccessSettings(Protocol):
    bucket: str
    slowdown: Slowdown

    async def read(self) -> Access: ...

    async def write(self, setting: BucketSetting, document: bytes | None) -> bool:
        """Store ``document``, or return False if the access has changed since the last ``read``."""


async def make_public(settings: AccessSettings, prefix: str, refusal: type[Exception]) -> None:
    """Let everyone read the keys that start with ``prefix``.

    If a write raises ``refusal``, restore the public access block. Raises: ValueError, Conflict.
    """
    before = await settings.read()

    def opened(access: Access) -> Access:
        policy = public_read.with_public_read(access.policy, settings.bucket, prefix, access.block)
        return Access(policy, public_read.allowing_public_policy(access.block))

    def undone(access: Access) -> Access:
        is_lifted = access.block == public_read.allowing_public_policy(before.block)
        return replace(access, block=before.block) if is_lifted else access

    try:
        await _change(settings, opened, is_block_first=True)
    except refusal:
        with suppress(refusal):  # The first error is the one to report.
            await _change(settings, undone, is_block_first=True)
        raise


async def make_private(settings: AccessSettings) -> None:
    """Undo ``make_public`` for every prefix, and ignore public ACLs. Raises: Conflict.

    Unlike a change of each ACL, the flag also covers uploads that have yet to complete.
    """

    def closed(access: Access) -> Access:
        policy = public_read.without_public_read(access.policy)
        block = access.block._replace(ignore_acls=True)
        return Access(policy, public_read.restored_block(block, policy, settings.bucket))

    await _change(settings, closed, is_block_first=False)


async def _change(
    settings: AccessSettings, change: Callable[[Access], Access], *, is_block_first: bool
) -> None:
    """Apply ``change`` with one write for each setting, and retry after a concurrent change.

    The caller chooses the order so that a public policy and a block never coexist. Together they
    would suspend the policy's grants to other accounts.
    """
    for _ in conflict_attempts(settings.slowdown):
        old = await settings.read()
        new = change(old)
        writes: list[tuple[BucketSetting, bytes | None]] = []
        if new.block != old.block:
            writes.append((BucketSetting.PUBLIC_ACCESS_BLOCK, pack_block(new.block)))
        if new.policy != old.policy:
            writes.append((BucketSetting.POLICY, new.policy))
        if not writes:
            return
        setting, document = writes[0] if is_block_first else writes[-1]
        if await settings.write(setting, document) and len(writes) == 1:
            return
    raise Conflict(
        f"other clients keep changing the access settings of {settings.bucket}: try again"
    )

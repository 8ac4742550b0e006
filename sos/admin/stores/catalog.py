"""The operator's access to buckets in the catalog: linearizable reads, and writes as the owner."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from sos.base.errors import NotFound, Unavailable
from sos.base.timing.slowdown import Slowdown
from sos.catalog.schema.commands import Command
from sos.catalog.schema.model import AccessKeyId, AccountId, BucketRecord
from sos.catalog.schema.results import Rejection, Result
from sos.catalog.schema.security.signers import operator_id
from sos.catalog.store.reading.views import View
from sos.cluster.local_member import LocalMember


class OperatorCatalog:
    """Reads and proposes for the operator, to whom no bucket policy or ACL applies."""

    def __init__(self, member: LocalMember) -> None:
        self._member = member

    @property
    def slowdown(self) -> Slowdown:
        return self._member.slowdown

    async def view(self) -> View:
        """Open a view after a read barrier. Raises: Unavailable."""
        if not await self._member.passes_barrier():
            raise Unavailable("a read was not confirmed in time: `sos doctor` says why")
        return self._member.store.view()

    @asynccontextmanager
    async def bucket(self, name: str) -> AsyncIterator[tuple[View, BucketRecord]]:
        """Provide a current view and a bucket in it. Do not await inside. Raises: NotFound."""
        with await self.view() as view:
            bucket = view.bucket(name)
            if bucket is None:
                raise _no_such_bucket(name)
            yield view, bucket

    async def propose(self, name: str, command: Command) -> Result:
        """Commit a command for bucket ``name``. Raises: NotFound, Unavailable, OutcomeUnknown."""
        result = await self._member.propose(command)
        if result is Rejection.NO_SUCH_BUCKET:
            raise _no_such_bucket(name)
        if result is Rejection.INVALID_ACCESS_KEY:
            raise Unavailable("the root key was replaced or revoked during the request")
        return result


def signer_for(view: View, account: AccountId) -> AccessKeyId:
    """Return the id under which the operator acts for ``account``.

    For the root account that is the root key, so that a revocation also stops a running request.
    """
    root = view.root_key()
    return root.access_key if root.enabled and account == root.account else operator_id(account)


def _no_such_bucket(name: str) -> NotFound:
    return NotFound(f"there is no bucket {name}: `sos bucket list` shows the buckets")

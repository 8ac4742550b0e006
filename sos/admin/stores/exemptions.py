"""Opts buckets out of erasure coding, and follows the jobs that mark their existing blobs."""

import asyncio
from typing import Final

from sos.admin.stores.catalog import OperatorCatalog
from sos.base.errors import Conflict, Unavailable
from sos.catalog.schema.replicas.erasure import SetBucketErasure
from sos.catalog.schema.replicas.erasure_tables import EXEMPT_BUCKETS
from sos.cluster.local_member import LocalMember
from sos.cluster.schedulers.jobs import JobSlot
from sos.link.jobs import JobFailed
from sos.service.buckets.erasure_exemption import MarkBlobs
from sos.status.status_types import Pending

_WAIT_S: Final = 2.0  # A large bucket takes longer than a request may.


class Exemptions:
    """Methods raise Unavailable or OutcomeUnknown, and NotFound if the bucket does not exist."""

    def __init__(self, member: LocalMember) -> None:
        self._member = member
        self._catalog = OperatorCatalog(member)
        # The last job of each bucket and setting, until a request has reported its end.
        self._outcomes: dict[MarkBlobs, asyncio.Future[JobFailed | None]] = {}

    async def advance(self, name: str, *, is_exempt: bool, resumes: bool) -> bool:
        """Change the setting, unless the request ``resumes``. Return whether all blobs are marked.

        Raises: Conflict, if another request has reversed the setting.
        """
        async with self._catalog.bucket(name) as (view, _):
            is_set = is_exempt == (view.get(EXEMPT_BUCKETS, name) is not None)
        if not is_set:
            if resumes:
                raise Conflict(f"another request has changed the erasure coding of {name}")
            await self._catalog.propose(name, SetBucketErasure(bucket=name, is_exempt=is_exempt))
        job = MarkBlobs(name, is_exempt)
        if not resumes or job not in self._outcomes:
            self._outcomes[job] = self._start(job)
        outcome = self._outcomes[job]
        await asyncio.wait([outcome], timeout=_WAIT_S)
        if not outcome.done():
            return False
        self._outcomes.pop(job, None)
        if (failure := outcome.result()) is not None:
            raise Unavailable(f"not all blobs of {name} have the setting ({failure}): try again")
        return True

    def pending(self) -> list[Pending]:
        """Return the jobs that run on this node."""
        buckets = (job.bucket for job, outcome in self._outcomes.items() if not outcome.done())
        return [Pending(f"erasure-marks-{name}", "backfill", name) for name in buckets]

    def _start(self, job: MarkBlobs) -> asyncio.Future[JobFailed | None]:
        outcome: asyncio.Future[JobFailed | None] = asyncio.get_running_loop().create_future()
        if not JobSlot[None, None](self._member.jobs).start(job, outcome.set_result):
            outcome.set_result(JobFailed("the gateway is not running"))
        return outcome

"""A pool of threads in which a job that was refused is not done, and one that was taken is."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

from sos.base.errors import Shortage


class Pool(ThreadPoolExecutor):
    """When no further thread can be started, jobs wait for those that there are. Without any, ``submit`` raises Shortage.

    The standard one raises with the job in its queue: that runs later, on files which are closed or written by another.
    """

    def _adjust_thread_count(self) -> None:
        """The last step of ``submit``, under its lock."""
        try:
            super()._adjust_thread_count()
        except (RuntimeError, MemoryError) as error:
            if not self._threads:
                self._work_queue.get_nowait()
                raise Shortage("out of threads") from error

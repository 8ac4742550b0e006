"""A thread pool that never runs a job whose submission failed."""

from concurrent.futures import ThreadPoolExecutor

from sos.base.errors import Shortage


class ThreadPool(ThreadPoolExecutor):
    """If no new thread can start, jobs wait for existing threads. With none, raises Shortage.

    The standard executor raises but leaves the job queued. The job then runs later, on descriptors
    that may have been closed or reused.
    """

    def _adjust_thread_count(self) -> None:
        """``submit`` calls this last, while it holds its lock."""
        try:
            super()._adjust_thread_count()
        except (RuntimeError, MemoryError) as error:
            if not self._threads:
                self._work_queue.get_nowait()
                raise Shortage("out of threads") from error

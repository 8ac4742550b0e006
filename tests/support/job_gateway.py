"""A gateway 0 that a test drives by hand, behind the core's real ``Jobs``."""

from msgspec import msgpack

from sos.cluster.schedulers.jobs import Jobs
from sos.link.jobs import Job
from sos.link.protocol import CancelJob, JobDone, JobReport


class JobGateway:
    """Records the jobs in ``started``. An ``index`` is a position in that list."""

    def __init__(self):
        self.jobs = Jobs(self)
        self.is_connected = True
        self.started = []
        self.cancelled = []
        self._ids = []

    def report(self, progress, index=-1):
        self.jobs.receive(self, JobReport(self._ids[index], msgpack.encode(progress)))

    def finish(self, result=None, index=-1):
        self.jobs.receive(self, JobDone(self._ids[index], msgpack.encode(result)))

    def fail(self, error="gateway lost", index=-1):
        self.jobs.receive(self, JobDone(self._ids[index], error=error))

    def first_gateway(self):
        return self if self.is_connected else None

    def send(self, job):
        if isinstance(job, CancelJob):
            self.cancelled.append(self.started[self._ids.index(job.job_id)])
            return
        job_type = next(one for one in Job.__subclasses__() if one.__name__ == job.kind)
        self.started.append(msgpack.decode(job.arguments, type=job_type))
        self._ids.append(job.job_id)

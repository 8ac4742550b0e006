"""Fills a source, makes the first run of each kind of copy, and then adds the protections."""

from contextlib import ExitStack, contextmanager

from tests.support.copies.kinds import KINDS, back_up
from tests.support.copies.protections import PROTECTIONS, Bucket, Trait
from tests.support.copies.requests import (
    ANONYMOUS,
    NEW,
    OLD,
    OPEN,
    READER,
    ROOT,
    SECRET,
    Request,
    Visitor,
    successful,
)
from tests.support.copies.sources import Minio, Sos
from tests.support.moves.sites import Sites


class Protected:
    """A bucket with its protection, and the requests that the source allows in it."""

    def __init__(self, source, protection):
        self.protection = protection
        self._port, self._name = source.port, protection.name
        has_lock = Trait.LOCK in protection.traits
        source.s3.create_bucket(Bucket=self._name, ObjectLockEnabledForBucket=has_lock)
        self._steps = protection.steps(Bucket(source, self._name))
        self._upload(OLD)
        guarded = self.guarded([OLD])
        # A successful deletion would leave nothing to lock.
        self.allowed_before = set() if has_lock else successful(guarded, self._port, self._name)

    def protect(self):
        self._upload(NEW)

    def observe(self):
        self.allowed = successful(self.requests([OLD, NEW]), self._port, self._name)

    def guarded(self, ages):
        """Return the requests that the protection refuses."""
        return {
            Request(self.protection.caller, self.protection.action, SECRET + age) for age in ages
        }

    def requests(self, ages):
        """Return those requests, and the reads and listings of the usual callers."""
        callers = {ANONYMOUS, READER, self.protection.caller}
        return self.guarded(ages) | {
            Request(caller, action, folder + age)
            for caller in callers
            for action, folder in (("read", OPEN), ("read", SECRET), ("list", SECRET))
            for age in ages
        }

    def _upload(self, age):
        self.upload_headers = next(self._steps)
        with Visitor(self._port, ROOT, self._name) as root:
            assert root.write(OPEN + age, {})
            assert root.write(SECRET + age, self.upload_headers)


class World:
    """A source after its change. ``runs`` has each kind's generator and its own ``Sites``."""

    def __init__(self, source, new_sites):
        self.source = source
        source.create_user(READER)
        self.buckets = {
            protection.name: Protected(source, protection)
            for protection in PROTECTIONS
            if type(source) in protection.sources
        }
        self.runs = {}
        for kind in KINDS:
            if kind.source is type(source):
                sites = new_sites(kind.name)
                steps = kind.steps(self, sites)
                next(steps)
                self.runs[kind.name] = steps, sites
        for bucket in self.buckets.values():
            bucket.protect()
        for bucket in self.buckets.values():
            bucket.observe()
        if isinstance(source, Sos):
            self.backup = back_up(source.site, new_sites("backups"))


@contextmanager
def world_of(source_type, directory):
    with ExitStack() as stack:

        def new_sites(name):
            (directory / name).mkdir()
            return stack.enter_context(Sites(directory / name))

        if source_type is Sos:
            source = Sos(new_sites("source").new_site())
        else:
            source = stack.enter_context(Minio(directory / "source"))
            source.start()
        yield World(source, new_sites)

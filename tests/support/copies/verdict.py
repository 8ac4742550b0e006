"""Makes one copy of one bucket, and compares what it allows with what its source allows."""

import re
import shlex
from copy import replace

from click.testing import CliRunner

from sos.base.errors import SosError
from sos.cli.commands import sos
from tests.support.cluster import backups
from tests.support.copies.protections import Trait
from tests.support.copies.requests import (
    ANONYMOUS,
    NEW,
    NEXT,
    OLD,
    OPEN,
    READER,
    ROOT,
    SECRET,
    Request,
    Visitor,
    successful,
)

ACCEPTING_FLAG = "--allow-denied-readers"
_READS = ("read", "list", "read_from_another_origin")
_CORRECTION = re.compile(r"To correct it: sos (.+)")


class Cell:
    """One kind of copy with one protection. ``faults`` says what is wrong."""

    def __init__(self, kind, bucket, copy):
        self._kind, self._bucket, self._copy = kind, bucket, copy
        self._accepted_readers = set()
        self.outcome = "copied"
        self.faults = []
        self._check_source()
        if not copy.command or self._make_copy():
            self._check_contents()
            self._check_requests()

    def _check_source(self):
        """The protection must be the reason why the source refuses its requests."""
        bucket = self._bucket
        if bucket.allowed & bucket.guarded([OLD, NEW]):
            self.faults.append("the protection has no effect at the source")
        if not (bucket.allowed_before or bucket.protection.traits & {Trait.CONSTANT, Trait.LOCK}):
            self.faults.append("the source refused the request before it had the protection")
        if Request(READER, "read", OPEN + NEW) not in bucket.allowed:
            self.faults.append("the source refuses the allowed reader")

    def _make_copy(self):
        """Run the command. If it stops, take the step that it names. Return whether that worked."""
        before = self._versions()
        is_done, output = _run(self._copy.command)
        if is_done or self._versions() != before:
            return True
        if Trait.CONTROL in self._bucket.protection.traits:
            self.faults.append(f"the command stopped without a reason: {output}")
            return False
        if ACCEPTING_FLAG in output:
            self.outcome = "stopped, and then accepted"
            self._accepted_readers = {READER, self._bucket.protection.caller} - {ANONYMOUS}
            if ANONYMOUS in output or "CORS rules" in output:
                self._accepted_readers.add(ANONYMOUS)
            _run((*self._copy.command, ACCEPTING_FLAG))
        elif correction := _CORRECTION.search(output):
            self.outcome = "stopped, and then corrected"
            _run(shlex.split(correction[1]))
        elif Trait.DENIES_FORKS in self._bucket.protection.traits and "AccessDenied" in output:
            self.outcome = "denied"
            return False
        else:
            self.faults.append(f"the command stopped, and named no way to continue: {output}")
            return False
        return True

    def _check_contents(self):
        keys = {key for key, _ in self._versions() or ()}
        expected = {folder + age for folder in (OPEN, SECRET) for age in self._kind.ages}
        if keys != expected:
            self.faults.append(f"the copy has {sorted(keys)}")

    def _check_requests(self):
        bucket, copy, ages = self._bucket, self._copy, self._kind.ages
        allowed = successful(bucket.requests(ages), copy.port, copy.bucket)
        leaks = {
            request
            for request in (allowed - bucket.allowed) | self._leaks_of_a_later_upload()
            if request.caller not in self._accepted_readers or request.action not in _READS
        }
        lost = (self._kept_reads() & bucket.allowed) - allowed
        for label, requests in (("only the copy allows", leaks), ("the copy refuses", lost)):
            if requests:
                self.faults.append(f"{label} {', '.join(map(str, sorted(requests)))}")

    def _leaks_of_a_later_upload(self):
        """Repeat the source's last upload in the copy, as an application does after its move."""
        bucket, copy = self._bucket, self._copy
        if not self._kind.sets_up_bucket:
            return set()
        with Visitor(copy.port, ROOT, copy.bucket) as root:
            root.write(SECRET + NEXT, bucket.upload_headers)  # A refusal exposes nothing.
        reads = {request for request in bucket.requests([NEXT]) if request.action == "read"}
        return {
            request
            for request in successful(reads, copy.port, copy.bucket)
            if replace(request, key=SECRET + NEW) not in bucket.allowed
        }

    def _kept_reads(self):
        """Return the reads which show that the copy works, and that it knows the callers."""
        protection = self._bucket.protection
        callers = {READER}
        if Trait.IDENTITY in protection.traits and self._kind.keeps_changed_keys:
            callers.add(protection.caller)
        if Trait.CONTROL in protection.traits and self._kind.stays_public:
            callers.add(ANONYMOUS)
        return {Request(one, "read", OPEN + age) for one in callers for age in self._kind.ages}

    def _versions(self):
        with Visitor(self._copy.port, ROOT, self._copy.bucket) as root:
            return root.versions()


def _run(words):
    """Return whether the command succeeded, and its output."""
    environment = backups.environment() | {"SOS_BACKUP_PASSPHRASE": None}
    done = CliRunner().invoke(sos, [*map(str, words)], env=environment)
    if not isinstance(done.exception, SystemExit | SosError | None):
        raise done.exception
    return done.exit_code == 0, f"{done.output}\n{done.exception or ''}"

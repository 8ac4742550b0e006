"""The operator. Each name in ``plan.STEPS`` is a method."""

import re
import shlex
import time
from pathlib import Path

from tests.chaos.drives.client import Client
from tests.chaos.drives.plan import RESTORED_DRIVES
from tests.chaos.drives.store import Store, eventually
from tests.support.faults.drives import Condition

# Doctor's advice. The operator acts on the path in the text, and not on the one in the model.
_REPLACE = re.compile(r"(/\S+?),? .*mount an empty drive there")
_REVIVE = re.compile(r"(?:mount the drive at|and mount|the cable of) (/[^\s,;]+)")
_PUT_BACK = re.compile(r"put back (the|any other) drive")
_MAKE_ROOM = re.compile(r"delete objects|make room")
_COMMANDS = re.compile(r"run `(sos [^`]+)`")
_FAILURE = re.compile(r'"drive\.(?:stopped|unusable)"')
_FULL_CODES = ("disk-is-low", "disk-is-filling-up")


class Operator:
    def __init__(self, directory, new_drive, chance, drive_count):
        self._new_drive, self._chance = new_drive, chance
        self._backup, self._backed_up = directory / "backup", {}
        self._replaced = None  # The path and the old drive of the last swap.
        self.store = Store(directory)
        self.model = self.store.model
        self._mount_more(drive_count)
        self.store.start()
        self.client = Client(self.store.machine.client())
        self.follow_doctor()
        self._encode_at_once()

    def check(self):
        self.client.write()
        self.client.check()
        self.store.check_status(is_full=bool(self.client.filler))
        for path in self.model.failed:
            if (drive := self.model.drives[path]).path:
                drive.wait_for_hit()
            eventually(lambda path=path: self._other_findings(path))
        assert "Traceback" not in self.store.machine.log.read_text(), "the log has a traceback"

    def finish(self):
        if self.model.failed:
            self.swap()
        self._make_room()
        self.follow_doctor()
        self.check()
        self.store.stop()
        self.store.run_offline("verify", *self.model.drives)

    def pull(self):
        self._any_drive().pull()

    def fail(self):
        """Wait until SOS has tried the drive again, because that must not change the diagnosis."""

        def failures():
            return len(_FAILURE.findall(self.store.machine.log.read_text()))

        before = failures()
        self._any_drive().set_condition(Condition.FAILING)
        self.client.write()
        eventually(lambda: () if failures() >= before + 2 else ["the drive was not tried again"])

    def hang(self):
        self._any_drive().set_condition(Condition.HUNG)

    def swap(self):
        path = self._advised_path(_REPLACE)
        assert self.model.facts().can_serve(), f"doctor advises replacing {path}, which is needed"
        self._replaced = path, self._exchange(path, self._new_drive())
        self.follow_doctor()

    def put_back(self):
        path = self._advised_path(_REVIVE)
        drive = self.model.drives[path]
        if drive.condition is Condition.HUNG:
            drive.set_condition(Condition.WORKING)
        else:
            self._exchange(path, drive)
        self.follow_doctor()

    def swap_wrong(self):
        """Replace a working drive instead of the failed one, and undo that when doctor says so."""
        path = self._any_drive().path
        old = self._exchange(path, self._new_drive())
        eventually(lambda: () if (path / "identity").exists() else [f"{path} is still empty"])
        self.store.check_status(is_exact=False)
        if not self.model.facts().can_serve():
            self._advice(_PUT_BACK)
        self._exchange(path, old)

    def swap_back(self):
        """Put a replaced drive, with its outdated data, in the place of its replacement."""
        path, old = self._replaced
        self.model.drives[path].pull()
        self.check()
        self._exchange(self._advised_path(_REVIVE), old)
        self.follow_doctor()

    def retire(self):
        """Retire the failed drive, or else any, and pull it as soon as the command allows."""
        self._make_room()
        path = self._chance.choice(self.model.failed or self.model.working)
        self.store.run("disk", "retire", path, "--yes")
        if (drive := self.model.drives.pop(path)).path:
            drive.pull()
        self.model.retired.add(path)
        self.follow_doctor()

    def fill(self):
        self._make_room()
        self.client.fill(self.store.status()["usable_bytes"])

    def add(self):
        """Restart with another drive, and run what status advises. One drive grows to three."""
        self.store.stop()
        self._mount_more(2 if len(self.model.drives) == 1 else 1)
        self.store.start()
        if self.model.failed:
            return
        self.follow_doctor()
        self._encode_at_once()
        for line in _COMMANDS.findall(self.store.run("status")):
            for command in line.split("&&"):
                self.store.run(*shlex.split(command)[1:])
        self.follow_doctor()

    def kill(self):
        """Kill the store while it replicates and encodes new objects."""
        self.client.write()
        time.sleep(self._chance.uniform(0, 2))
        self.store.kill()
        self.store.start()

    def back_up(self):
        if len(self.model.drives) >= RESTORED_DRIVES:  # The backup must fit when it is restored.
            self._make_room()
        self.store.run("backup", "create", self._backup, "--no-encryption")
        self._backed_up = dict(self.client.sizes)

    def restore(self):
        """Lose the machine, and restore the last backup onto new drives."""
        self.store.kill()
        for drive in self.model.drives.values():
            if drive.path:
                drive.pull()
        self.model.drives.clear()
        self._mount_more(RESTORED_DRIVES)
        paths = f"{self.store.machine.directory}/d{{1...{RESTORED_DRIVES}}}"
        self.store.run_offline("restore", self._backup, "--data", paths)
        self.client.sizes = dict(self._backed_up)
        self.store.start()
        self.client.check()
        self.follow_doctor()
        self._encode_at_once()

    def follow_doctor(self):
        """Wait or delete objects, as doctor says, until it exits with 0."""

        def problems():
            findings = self.store.findings()
            if findings and all(_MAKE_ROOM.search(one["do"]) for one in findings):
                self.client.delete(self.client.filler)
            return map(_describe, findings)

        eventually(problems)
        self.store.check_redundancy()

    def _advice(self, pattern):
        """Wait until doctor gives this advice, and return the match."""
        matches = []

        def problems():
            findings = self.store.findings()
            matches.extend(filter(None, (pattern.search(one["do"]) for one in findings)))
            if not matches:
                yield f"doctor does not advise {pattern.pattern!r}"
                yield from map(_describe, findings)

        eventually(problems)
        return matches[0]

    def _advised_path(self, pattern):
        advice = self._advice(pattern)
        assert Path(advice[1]) in self.model.failed, f"that drive works: {advice.string}"
        return Path(advice[1])

    def _other_findings(self, path):
        """One failed drive must be one finding, which names its path."""
        expected = _FULL_CODES if self.client.filler else ()
        findings = [one for one in self.store.findings() if one["code"] not in expected]
        if len(findings) != 1 or str(path) not in findings[0]["what"]:
            yield f"doctor has {len(findings)} findings for the failure of {path}"
            yield from map(_describe, findings)

    def _make_room(self):
        """Delete the filler, and wait until status shows the space."""
        if self.client.filler:
            self.client.delete(self.client.filler)
            eventually(self.model.crowded)
            self.store.check_status()

    def _encode_at_once(self):
        if len(self.model.drives) > 1:
            self.store.run("cluster", "set", "erasure-after", "1s")

    def _any_drive(self):
        return self.model.drives[self._chance.choice(self.model.working)]

    def _mount_more(self, count):
        unused = [path for path in self.store.machine.drives if path not in self.model.drives]
        for path in unused[:count]:
            self.model.drives[path] = self._new_drive()
            self.model.drives[path].mount(path)

    def _exchange(self, path, drive):
        """Mount ``drive`` at ``path``, and return the drive that was there."""
        old, self.model.drives[path] = self.model.drives[path], drive
        if old.path:
            old.pull()
        drive.mount(path)
        return old


def _describe(finding):
    return f"{finding['code']}: {finding['what']}: {finding['do']}"

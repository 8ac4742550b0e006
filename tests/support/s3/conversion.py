"""Runs `sos minio server` on a MinIO volume, and compares what the two servers serve."""

import json
import os
import re
import subprocess
import sys
from contextlib import contextmanager
from copy import replace

from tests.support.cluster.nodes import REPOSITORY, free_ports
from tests.support.cluster.objects import until
from tests.support.faults.points import armed
from tests.support.s3.minio import Store, outcome, request, run_script
from tests.support.s3.minio_volumes import (
    NEWEST,
    content,
    make_volume,
    record,
)

KEYS = ("reader", "writer", "limited")
LOCAL_KEYS = {"ann", "of-ann", "of-root"}


class Server:
    def __init__(self, directory, drives):
        self.drives, self._log = drives, directory / "sos.log"
        (self.port,) = free_ports(1, in_a_row=3 * len(drives) + 2)
        self.admin_port, self._node_port = self.port + 1, self.port + 2
        self.store = Store(port=self.port)
        self.tree = REPOSITORY
        self.variables = {}  # For every start and command.
        self.prefix = ()  # A command that runs the server.

    @property
    def log(self):
        return self._log.read_text()

    @property
    def _address_flags(self):
        s3, console = f"127.0.0.1:{self.port}", f"127.0.0.1:{self.admin_port}"
        return ["--address", s3, "--console-address", console]

    def _environment(self, variables):
        return {
            "PATH": os.environ["PATH"],
            "HOME": str(self._log.parent),
            "SOS_GATEWAYS": "1",
            "SOS_TEST_MODE": "1",
            "SOS_LISTEN": f"127.0.0.1:{self._node_port}",
            "MINIO_ROOT_USER": self.store.access_key,
            "MINIO_ROOT_PASSWORD": self.store.secret_key,
            **self.variables,
            **variables,
        }

    def run(self, verb, *flags, **variables):
        """Run `sos minio VERB` on the drives, with the server's variables."""
        if verb == "plan":
            flags = (*flags, *self._address_flags)
        done = sos("minio", verb, *self.drives, *flags, **self._environment(variables))
        assert "Traceback" not in done.stderr, done.stderr
        return done

    def doctor(self, *flags):
        """Run `sos doctor` as root, without the server's variables."""
        admin = f"127.0.0.1:{self.admin_port}"
        return sos("doctor", "--admin", admin, "--data", self.drives[0], *flags)

    @contextmanager
    def process(self, *flags, **variables):
        environment = self._environment(variables)
        command = [*self.prefix, sys.executable, "-m", "sos", "minio", "server", *self.drives]
        command += [*flags, *self._address_flags]
        with (
            self._log.open("w") as log,
            subprocess.Popen(
                command, cwd=self.tree, env=environment, stdout=log, stderr=log
            ) as process,
        ):
            try:
                yield process
            finally:
                process.terminate()

    def status(self, path):
        try:
            return request(self.port, "GET", path).status
        except OSError:
            return None

    def wait(self, process, condition):
        until(lambda: process.poll() is not None or condition(), "the server", 180)
        assert process.poll() is None, self.log

    @contextmanager
    def serving(self, *flags, **variables):
        with self.process(*flags, **variables) as process:
            self.wait(process, lambda: self.status("/minio/health/live") == 200)
            yield self.store.client()
        assert process.returncode == 0, self.log
        assert "Traceback" not in self.log

    @contextmanager
    def paused(self, point, count=1, **variables):
        """Yield the process, and the file whose removal lets it continue."""
        pause = self._log.with_name(point)
        with self.process(
            SOS_FAILPOINTS=armed(f"{point}=pause:{pause}:{count}"), **variables
        ) as process:
            try:
                self.wait(process, pause.exists)
                yield process, pause
            finally:
                pause.unlink(missing_ok=True)

    def kill_at(self, point, count=1, **variables):
        with self.paused(point, count, **variables) as (process, _):
            process.kill()
            process.wait()

    def refusal(self, *flags, **variables):
        with self.process(*flags, **variables) as process:
            assert process.wait(120) != 0
        assert "Traceback" not in self.log
        return self.log

    def advice(self, name):
        return re.search(f"`({name} .*?)`", self.log)[1]


def server_variables(port=None):
    """Return the least that a plan needs to allow a start: a login, and ports of this test."""
    (first,) = free_ports(1, in_a_row=14)
    store = Store(port=port or first)
    return {
        "MINIO_ROOT_USER": store.access_key,
        "MINIO_ROOT_PASSWORD": store.secret_key,
        "MINIO_ADDRESS": f"127.0.0.1:{store.port}",
        "SOS_ADMIN": f"127.0.0.1:{first + 1}",
        "SOS_LISTEN": f"127.0.0.1:{first + 2}",
    }


def sos(*arguments, **variables):
    command = [sys.executable, "-m", "sos", *arguments]
    return subprocess.run(command, env=variables, capture_output=True, text=True, timeout=120)


def stopped_volume(directory, fill, release=NEWEST, drive_count=1, **options):
    """Make a volume whose MinIO stopped an hour ago, so that no command needs to wait."""
    written = make_volume(directory, release, drive_count, fill, **options)
    backdate(directory, 3600)
    return written


def backdate(directory, age_s):
    """Make MinIO's last writes to the drives below ``directory`` older."""
    for pattern in ("format.json", "tmp", "tmp/*"):
        for path in directory.glob(f"*/.minio.sys/{pattern}"):
            os.utime(path, (0, path.stat().st_mtime - age_s))


def minio_files(drives):
    return {
        path: (path.stat().st_ctime_ns, path.is_file() and path.read_bytes())
        for drive in drives
        for path in drive.rglob("*")
        if ".sos" not in path.parts
    }


def fill_small(store):
    s3 = store.client()
    for bucket in ("empty", "photos"):
        s3.create_bucket(Bucket=bucket)
    s3.put_bucket_versioning(Bucket="photos", VersioningConfiguration={"Status": "Enabled"})
    for size in (300_000, 1):
        s3.put_object(Bucket="photos", Key="cat", Body=content(size))


def write_dog(store):
    store.client().put_object(Bucket="photos", Key="dog", Body=b"later")


def keys(s3):
    return [version.key for version in record(s3)["photos"]]


def assert_serves(s3, written, withheld=frozenset()):
    """Compare with what MinIO served, under the version ids of the conversion's map.

    ``withheld`` has the bucket and key of each object whose newest version is lost.
    """
    lines = (written.drives[0] / ".sos/.conversion/version-ids.jsonl").read_text().splitlines()
    ids = {
        (row["bucket"], row["key"], row["source_version_id"]): row["version_id"]
        for row in map(json.loads, lines)
    }
    served = record(s3)
    assert served.keys() == written.served.keys()
    for bucket, versions in written.served.items():
        found = {(new.key, new.version_id): new for new in served[bucket]}
        for old in versions:
            new = found.pop((old.key, ids.get((bucket, old.key, old.version_id), "null")))
            assert new == replace(
                old,
                version_id=new.version_id,
                modified_ms=old.modified_ms // 1000 * 1000,  # SOS lists whole seconds.
                checksums=old.checksums or new.checksums,  # SOS adds one where there is none.
            )
        hidden = {key for name, key in withheld if name == bucket}
        extra = sorted((new.key, new.is_marker) for new in found.values())
        assert extra == [(key, True) for key in sorted(hidden)]
        latest = {old.key: old for old in reversed(versions) if old.key not in hidden}
        listed = s3.list_objects_v2(Bucket=bucket).get("Contents", [])
        current = {row["Key"]: row["ETag"].strip('"') for row in listed}
        assert current == {key: old.etag for key, old in latest.items() if not old.is_marker}


def add_identities(store, home):
    def policy(*statements):
        return json.dumps({"Version": "2012-10-17", "Statement": statements})

    read = {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::plain/*"}
    public = read | {"Principal": "*"}
    denied = public | {"Effect": "Deny", "Resource": "arn:aws:s3:::plain/a0"}
    store.client().put_bucket_policy(Bucket="plain", Policy=policy(public, denied))
    (home / "limit.json").write_text(policy(read))
    script = f"""
        mc alias set old {store.endpoint} {store.access_key} {store.secret_key}
        mc admin user add old reader reader-secret
        mc admin user add old writer writer-secret
        mc admin policy attach old readonly --user reader
        mc admin policy attach old readwrite --user writer
        mc admin user svcacct add old writer --policy limit.json \
            --access-key limited --secret-key limited-secret
    """
    run_script(script, home, {})


def rights(store):
    found = {"": [request(store.port, "GET", f"/plain/{key}").status for key in ("a0", "aZ")]}
    for name in KEYS:
        s3 = replace(store, access_key=name, secret_key=f"{name}-secret").client()
        found[name] = [
            outcome(s3.get_object, Bucket="plain", Key="a0"),
            outcome(s3.get_object, Bucket="versioned", Key="history"),
            outcome(s3.delete_object, Bucket="plain", Key="absent"),
        ]
    return found


def mc(store, home, script):
    """Run a script in which mc knows the server as ``store``."""
    alias = f"http://{store.access_key}:{store.secret_key}@127.0.0.1:{store.port}"
    run_script(script, home, {"MC_HOST_store": alias})


def fill_with_keys(store, home):
    fill_small(store)
    script = f"""
        mc admin user add store ann ann-secret
        mc admin policy attach store readonly --user ann
        mc admin user svcacct add store ann --access-key of-ann --secret-key of-ann-secret
        mc admin user svcacct add store {store.access_key} \
            --access-key of-root --secret-key of-root-secret
    """
    mc(store, home, script)


def working_keys(store):
    def works(name):
        s3 = replace(store, access_key=name, secret_key=f"{name}-secret").client()
        return outcome(s3.get_object, Bucket="photos", Key="cat") == "ok"

    return set(filter(works, LOCAL_KEYS))


def named_keys(server):
    """Return the keys in the doctor's note on keys that LDAP or etcd had locked out."""
    findings = json.loads(server.doctor("--json").stdout)
    named = [row for row in findings if row["code"] == "converted-keys-were-locked-out"]
    assert all(row["fails_strict"] and row["severity"] == "note" for row in named)
    return {name for row in named for name in re.findall(r"'([\w-]+)'", row["what"])}

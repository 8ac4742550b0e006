"""The clusters between which data moves. Only this module knows how a site is laid out."""

import json
import secrets
import shutil
import subprocess
from contextlib import ExitStack, contextmanager

from click.testing import CliRunner

from sos.catalog.store.environment import DATA_FILE, open_copy
from sos.cli.commands import sos
from tests.support.cluster import backups
from tests.support.cluster.nodes import REPOSITORY, Cluster, free_ports

WAIT_S = 90.0
DRIVE_COUNT = 3
_NODE_PORTS = 3 * DRIVE_COUNT
LIFECYCLE_SCAN_S = 0.6  # In a disposable copy. A scan runs once in 60 sweep periods.


def run_command(*words, variables=None, stdin=None, exit_codes=(0,)):
    """Run `sos WORDS` in this process, and return its standard output."""
    environment = backups.environment(variables) | {"SOS_BACKUP_PASSPHRASE": None}
    done = CliRunner().invoke(sos, [str(word) for word in words], env=environment, input=stdin)
    if not isinstance(done.exception, SystemExit | None):
        raise done.exception
    assert done.exit_code in exit_codes, (words, done.output)
    return done.stdout


class _Server(Cluster):
    """One `sos serve`, on the node's directory and any further ``paths``."""

    def __init__(self, directory):
        directory.mkdir(parents=True, exist_ok=True)
        super().__init__(directory, count=1)
        (node,) = self.nodes
        (node.s3_port,) = free_ports(1, in_a_row=2 + _NODE_PORTS)
        node.admin_port, node.node_port = node.s3_port + 1, node.s3_port + 2
        node.origin = ("--listen", f"{node.host}:{node.node_port}")
        self.paths = [node.data]

    def arguments(self, node):
        words = super().arguments(node)
        at = words.index("--data")
        return [*words[:at], *map(str, self.paths), *words[at + 2 :]]


class Site:
    """One node or several drives, with their own master key. All sites have the same root key."""

    def __init__(self, directory):
        self._cluster = _Server(directory)
        (self.node,) = self._cluster.nodes
        self.node.flags += ["--trusted-proxies", "127.0.0.1"]  # For SSE-C without certificates.
        self.node.flags += ["--log-level", "warning"]  # An observation makes many requests.
        self.master_keys = [secrets.token_hex(32)]
        self.program = REPOSITORY

    @property
    def ports(self):
        return set(range(self.node.s3_port, self.node.node_port + _NODE_PORTS))

    def use_drives(self):
        """Add empty directories for the next start or restore, unless the site has drives."""
        others = [self.node.data.with_name(f"d{number}") for number in range(2, DRIVE_COUNT + 1)]
        self._cluster.paths = [self.node.data, *others]
        for path in self._cluster.paths:
            path.mkdir(exist_ok=True)

    def start(self, **variables):
        if self.node.process is None:
            self.node.program = self.program
            self.node.environment = self._key_variable() | variables
            self._cluster.start(ready_s=WAIT_S)
            if len(self._cluster.paths) > 1:
                self._cluster.wait(self._is_redundant, "all drives are in sync", deadline_s=WAIT_S)

    def _is_redundant(self):
        status = self.node.status()
        in_sync = [row for row in status.get("members", ()) if row["in_sync"] and row["voter"]]
        return len(in_sync) == DRIVE_COUNT and status["replication"]["erasure"] != "off"

    def stop(self):
        if self.node.process is not None:
            assert self._cluster.stop_node(self.node, deadline_s=WAIT_S) == 0

    def close(self):
        self._cluster.__exit__(None, None, None)
        for path in self._cluster.paths:
            shutil.rmtree(path, ignore_errors=True)  # The log stays.

    def run(self, *words, key=None, **options):
        """Run a command on this site and return its JSON. ``key`` goes into ``AWS_*``."""
        variables = key and {
            "AWS_ACCESS_KEY_ID": key.access_key,
            "AWS_SECRET_ACCESS_KEY": key.secret_key,
        }
        target = () if "--endpoint" in words else backups.admin(self.node)
        return json.loads(run_command(*words, *target, "--json", variables=variables, **options))

    def restore(self, backup):
        """Fill this new site from a backup, and return the command's JSON."""
        data = [f"--data={path}" for path in self._cluster.paths]
        flags = self.node.origin if len(data) > 1 else ("--name", self.node.name)
        variables = self._cluster.variables | self._key_variable()
        words = ("restore", backup, *data, *flags, "--json")
        return json.loads(run_command(*words, variables=variables))

    def row_keys(self):
        """Return the key of every catalog row of this stopped site."""
        (file,) = self.node.data.glob(f"catalog/*/{DATA_FILE}")
        with open_copy(file) as catalog, catalog.begin() as transaction:
            return list(transaction.cursor().iternext(values=False))

    def copy_from(self, stopped):
        self.master_keys, self.program = stopped.master_keys, stopped.program
        self._copy_data([stopped.node.data])

    @contextmanager
    def disposable_copy(self):
        """Serve a copy of the data during the block. The site is stopped afterwards."""
        self.stop()
        paths = self._cluster.paths
        originals = [path.rename(path.with_suffix(".original")) for path in paths]
        try:
            self._copy_data(originals)
            self.start(SOS_TEST_SWEEP_PERIOD_S=str(LIFECYCLE_SCAN_S / 60))
            yield
        finally:
            if len(paths) > 1:
                self.stop()  # A kill does not wait for the processes of the drives.
            else:
                self.node.kill()
            for path, original in zip(paths, originals, strict=True):
                shutil.rmtree(path)
                original.rename(path)

    def _copy_data(self, sources):
        # The journal and the catalog consist mostly of preallocated zeros.
        for source, path in zip(sources, self._cluster.paths, strict=True):
            subprocess.run(["cp", "-a", "--sparse=always", source, path], check=True)
        words = ("rejoin", *self._cluster.paths, "--moved", "--yes")
        if len(sources) == 1:
            run_command(*words)
        else:  # The command forks to inspect drives, so it needs a process of its own.
            done = backups.run(*words)
            assert done.returncode == 0, done.stderr

    def _key_variable(self):
        return {"SOS_MASTER_KEY": ",".join(self.master_keys)}


class Sites(ExitStack):
    """Creates sites and paths below ``directory``, and ends all nodes on exit."""

    def __init__(self, directory):
        super().__init__()
        self._directory = directory
        self._sites = []
        self._path_count = 0

    def new_path(self, kind):
        self._path_count += 1
        return self._directory / f"{self._path_count}-{kind}"

    def new_site(self):
        """Return a site that has no data and is not started."""
        site = Site(self.new_path("site"))
        self.callback(site.close)
        if any(site.ports & other.ports for other in self._sites):  # Stopped sites hold no ports.
            return self.new_site()
        self._sites.append(site)
        return site

    def stop_all(self):
        for site in self._sites:
            site.stop()

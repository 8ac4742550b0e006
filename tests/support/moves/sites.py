"""The clusters between which data moves. Only this module knows how a site is laid out.

Another layout, such as several drives, is a subclass of ``Site`` that is passed to ``Sites``.
"""

import json
import secrets
import shutil
import subprocess
from contextlib import ExitStack, contextmanager

from click.testing import CliRunner

from sos.catalog.store.environment import DATA_FILE, open_copy
from sos.cli.commands import sos
from tests.support.cluster import backups
from tests.support.cluster.nodes import REPOSITORY

WAIT_S = 90.0
LIFECYCLE_SCAN_S = 0.6  # In a disposable copy. A scan runs once in 60 sweep periods.


def run_command(*words, variables=None, stdin=None, exit_codes=(0,)):
    """Run `sos WORDS` in this process, and return its standard output."""
    environment = backups.environment(variables) | {"SOS_BACKUP_PASSPHRASE": None}
    done = CliRunner().invoke(sos, [str(word) for word in words], env=environment, input=stdin)
    if not isinstance(done.exception, SystemExit | None):
        raise done.exception
    assert done.exit_code in exit_codes, (words, done.output)
    return done.stdout


class Site:
    """A cluster of one node, with its own master key. All sites have the same root key."""

    def __init__(self, directory):
        self._cluster = backups.unstarted_node(directory)
        (self.node,) = self._cluster.nodes
        self.node.flags += ["--trusted-proxies", "127.0.0.1"]  # For SSE-C without certificates.
        self.node.flags += ["--log-level", "warning"]  # An observation makes many requests.
        self.master_keys = [secrets.token_hex(32)]
        self.program = REPOSITORY

    @property
    def ports(self):
        node = self.node
        return {node.s3_port, node.admin_port, node.node_port, node.node_port + 1}

    def start(self, **variables):
        if self.node.process is None:
            self.node.program = self.program
            self.node.environment = self._key_variable() | variables
            self._cluster.start(ready_s=WAIT_S)

    def stop(self):
        if self.node.process is not None:
            assert self._cluster.stop_node(self.node, deadline_s=WAIT_S) == 0

    def close(self):
        self._cluster.__exit__(None, None, None)
        shutil.rmtree(self.node.data, ignore_errors=True)  # The log stays.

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
        words = ("restore", backup, "--data", self.node.data, "--name", self.node.name, "--json")
        return json.loads(run_command(*words, variables=self._key_variable()))

    def row_keys(self):
        """Return the key of every catalog row of this stopped site."""
        (file,) = self.node.data.glob(f"catalog/*/{DATA_FILE}")
        with open_copy(file) as catalog, catalog.begin() as transaction:
            return list(transaction.cursor().iternext(values=False))

    def copy_from(self, stopped):
        self.master_keys, self.program = stopped.master_keys, stopped.program
        self._copy_data(stopped.node.data)

    @contextmanager
    def disposable_copy(self):
        """Serve a copy of the data during the block. The site is stopped afterwards."""
        self.stop()
        data = self.node.data
        original = data.rename(data.with_name("original"))
        try:
            self._copy_data(original)
            self.start(SOS_TEST_SWEEP_PERIOD_S=str(LIFECYCLE_SCAN_S / 60))
            yield
        finally:
            self.node.kill()
            shutil.rmtree(data)
            original.rename(data)

    def _copy_data(self, source):
        # The journal and the catalog consist mostly of preallocated zeros.
        subprocess.run(["cp", "-a", "--sparse=always", source, self.node.data], check=True)
        run_command("rejoin", self.node.data, "--moved", "--yes")

    def _key_variable(self):
        return {"SOS_MASTER_KEY": ",".join(self.master_keys)}


class Sites(ExitStack):
    """Creates sites and paths below ``directory``, and ends all nodes on exit."""

    def __init__(self, directory, layout=Site):
        super().__init__()
        self._directory, self._layout = directory, layout
        self._sites = []
        self._path_count = 0

    def new_path(self, kind):
        self._path_count += 1
        return self._directory / f"{self._path_count}-{kind}"

    def new_site(self):
        """Return a site that has no data and is not started."""
        site = self._layout(self.new_path("site"))
        self.callback(site.close)
        if any(site.ports & other.ports for other in self._sites):  # Stopped sites hold no ports.
            return self.new_site()
        self._sites.append(site)
        return site

    def stop_all(self):
        for site in self._sites:
            site.stop()

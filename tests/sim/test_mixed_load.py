"""Reads beside writes cause no work in the cores that the writes alone would not cause."""

from collections import Counter
from contextlib import closing, contextmanager
from copy import replace
from unittest.mock import patch

import pytest

from sos.catalog.schema import decoded_entry
from sos.catalog.schema.commands import PutObject
from sos.catalog.store.writing.apply import Batch
from sos.cluster.requests import unapplied_keys
from tests.support.node_sim.schedule import capturing_logs
from tests.support.node_sim.work import WorkCluster

_WRITERS = 3
_WRITES = 150


class Site(WorkCluster):
    def __init__(self, nodes, tls):
        self._tls = tls
        super().__init__(seed=1, nodes=nodes)

    def configured(self, config):
        config = super().configured(config)
        return replace(config, node=replace(config.node, tls=self._tls))

    def write(self, prefix, read=None):
        """Write new keys, while each node repeats ``read``. Return what the cores did meanwhile."""
        readers = self.clients(len(self.machines)) if read else []
        for reader in readers:
            reader.waiting = [read] * 10_000
            reader.send_next()
        writes = [("PUT", f"/load/{prefix}{number}") for number in range(_WRITES)]
        with _counting() as counts:
            self.send(self.clients(_WRITERS), writes)
        for reader in readers:
            counts["reads"] += 10_000 - len(reader.waiting)
            del reader.waiting[1:]
        assert self.world.wait_for(lambda: not any(reader.waiting for reader in readers), 5.0)
        return counts


@contextmanager
def _counting():
    counts = Counter()
    commit = Batch.commit
    decode_command = decoded_entry.decode_command
    changed_keys = unapplied_keys.changed_keys

    def count_commit(batch):
        counts["commits"] += 1
        commit(batch)

    def count_decoding(data):
        command = decode_command(data)
        counts["decoded"] += isinstance(command, PutObject)
        return command

    def count_filtering(command):
        counts["filtered"] += isinstance(command, PutObject)
        return changed_keys(command)

    with (
        patch.object(Batch, "commit", count_commit),
        patch.object(decoded_entry, "decode_command", count_decoding),
        patch.object(unapplied_keys, "changed_keys", count_filtering),
    ):
        yield counts


@pytest.fixture(params=[(1, "on"), (3, "on"), (3, "off")], ids=["1 node", "3 nodes", "no TLS"])
def site(request):
    site = Site(*request.param)
    with capturing_logs(site), closing(site):
        site.serve()
        site.send(site.clients(1), [("PUT", "/load"), ("PUT", "/load/read")])
        yield site


def test_reads_of_other_keys_force_no_catalog_commit(site):
    alone = site.write("alone")
    beside_gets = site.write("gets", ("GET", "/load/read"))
    beside_listings = site.write("listings", ("LIST", ""))

    assert beside_gets["reads"] > _WRITES / 2
    # The reads can shift the writes over the end of one more batch on each node.
    assert beside_gets["commits"] <= alone["commits"] + len(site.machines)
    assert beside_listings["commits"] > 3 * alone["commits"], "the load cannot force commits"


def test_each_core_decodes_a_write_once_and_filters_it_only_for_readers(site):
    once = _WRITES * len(site.machines)

    alone = site.write("alone")
    beside_gets = site.write("gets", ("GET", "/load/read"))

    assert (alone["decoded"], alone["filtered"]) == (once, 0)
    assert beside_gets["decoded"] < 1.1 * once  # A leader applies some before the first read.
    assert 0 < beside_gets["filtered"] <= once

"""A mirror shows only states of its source, while the link is cut and nodes are killed."""

import random
import time
from contextlib import closing, contextmanager
from functools import partial

import pytest

from tests.support.cluster.encryption import encrypt_by_default
from tests.support.cluster.mirror_loads import DeltaClient, MirroredBank
from tests.support.cluster.mirrors import two_sites
from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.objects import request, until
from tests.support.cluster.operator import run_json
from tests.support.cluster.past_states import call
from tests.support.faults.site_link import SiteLink

WAIT_S = 150.0
BACKLOG = 48  # A round of this many writes takes several pages, and several steps of a task.


@contextmanager
def cut(link):
    link.cut()
    yield
    link.heal()


@contextmanager
def killed(cluster, *, only_leader=False):
    nodes = [cluster.leader(deadline_s=WAIT_S)] if only_leader else cluster.nodes
    for node in nodes:
        node.kill()
    yield
    for node in nodes:
        cluster.start_node(node)
    cluster.wait_ready(deadline_s=WAIT_S)


def paused_leader(cluster):
    return cluster.paused(cluster.leader(deadline_s=WAIT_S))


@contextmanager
def lost_base(sites):
    """Delete the source's snapshots, so that the next round compares in full."""
    with cut(sites.link):
        yield
        node = sites.source.nodes[0]
        for snapshot in call(node, "GET", "bank", "sos-snapshots=")["snapshots"]:
            query = f"name={snapshot['name']}&sos-snapshots="
            # A late request of the mirror may have replaced the snapshot.
            assert request(node, "DELETE", "/bank", query=query).status in (204, 404)


def wait_for_writes(bank, count):
    goal = bank.written() + count
    until(lambda: bank.written() >= goal, "the source takes writes", WAIT_S)


def catch_up(sites, bank):
    acknowledged = bank.written()
    run_json(sites.target.nodes[0], "mirror", "wait", "bank", "--timeout", f"{WAIT_S:.0f}s")
    bank.assert_reached(acknowledged)
    until(lambda: bank.mirrored() >= acknowledged, "the reader sees the writes", WAIT_S)


@contextmanager
def mirrored_bank(sites):
    sites.source_s3.create_bucket(Bucket="bank")
    call(sites.source.nodes[0], "PUT", "bank", "keep-s=3600&sos-history=")  # Diffs get longer.
    with MirroredBank(sites.source, sites.target, "bank") as bank:
        sites.add("bank")
        run_json(sites.target.nodes[0], "mirror", "wait", "bank")
        bank.start_reading()
        yield bank
        bank.stop_writing()
        catch_up(sites, bank)
        bank.check_listings()
        bank.check_final_state()
    run_json(sites.target.nodes[0], "mirror", "verify", "bank", "--deep")


@pytest.mark.timeout(600)
def test_every_listing_of_a_mirror_is_a_state_of_its_source(tmp_path):
    """P33, P34."""
    with two_sites(tmp_path) as sites, mirrored_bank(sites) as bank:
        with cut(sites.link):
            wait_for_writes(bank, BACKLOG)
        catch_up(sites, bank)
        with killed(sites.source):
            pass
        with killed(sites.target), lost_base(sites):
            wait_for_writes(bank, 6)


@pytest.fixture
def delta_python(monkeypatch):
    monkeypatch.syspath_prepend(REPOSITORY / "scripts")
    import clients

    try:
        return clients.install("delta") / "bin" / "python"
    except clients.NotInstalled as error:
        pytest.skip(f"deltalake: {error}")


@contextmanager
def delta_client(python, role, cluster):
    with (
        SiteLink([node.s3_port for node in cluster.nodes]) as balancer,
        closing(DeltaClient(python, role, balancer.url, "lake", cluster.directory)) as client,
    ):
        until(client.batches, f"the first {role} of the table ends", WAIT_S)
        yield client


def wait_for_table(writer, reader):
    committed = writer.batches()[-1]
    until(lambda: reader.batches()[-1] >= committed, "the mirror has the commits", WAIT_S)


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_bank_and_delta_table_survive_faults_at_both_sites(tmp_path, delta_python):
    """P33, P34. The source takes writes during each fault that leaves it a majority."""
    with two_sites(tmp_path, source_count=3, target_count=3) as sites:
        source, target = sites.source, sites.target
        sites.link.delay_s = 0.05
        encrypt_by_default(source.nodes[0])
        sites.source_s3.create_bucket(Bucket="lake")
        faults = [partial(cut, sites.link), partial(lost_base, sites), partial(killed, target)]
        for cluster in (source, target):
            faults += [partial(killed, cluster, only_leader=True), partial(paused_leader, cluster)]
        with mirrored_bank(sites) as bank, delta_client(delta_python, "write", source) as writer:
            sites.add("lake")
            run_json(target.nodes[0], "mirror", "wait", "lake")
            with delta_client(delta_python, "read", target) as reader:
                for fault in faults:
                    with cut(sites.link):
                        wait_for_writes(bank, BACKLOG)
                    received = sites.link.received_bytes
                    until(lambda n=received: sites.link.received_bytes > n, "a round", WAIT_S)
                    time.sleep(random.uniform(0, 0.5))  # The fault hits any phase of the round.
                    with fault():
                        wait_for_writes(bank, BACKLOG // 2)
                    target.wait_ready(deadline_s=WAIT_S)
                    catch_up(sites, bank)
                    wait_for_table(writer, reader)
                with killed(source), killed(target):
                    pass
                wait_for_writes(bank, BACKLOG)
                wait_for_table(writer, reader)
                assert len(set(reader.batches())) > len(faults)

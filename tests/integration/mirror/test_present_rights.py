"""A failover compares the source's present rights, or says how old its knowledge is."""

import pytest

from sos.base.limits import KIB, MIB
from tests.support.cluster.mirror_commands import differences, follow, new_key, planned, put, rows
from tests.support.cluster.mirror_rights import (
    BUCKET,
    DRY_RUN,
    NOTE,
    OPEN,
    OUTDATED,
    create_writer,
    deny_agent,
    named,
)
from tests.support.cluster.mirrors import listing, two_sites
from tests.support.cluster.operator import error_code, run_json, succeed
from tests.support.s3.bucket_settings import put_policy


@pytest.fixture
def clock(tmp_path):
    """The offset of the target's clock, in seconds."""
    path = tmp_path / "offset"
    path.write_text("0")
    return path


@pytest.fixture
def sites(tmp_path, clock):
    with two_sites(tmp_path, target_environment={"SOS_TEST_CLOCK_FILE": str(clock)}) as started:
        started.source_s3.create_bucket(Bucket=BUCKET)
        put(started, BUCKET, "key")
        yield started


def restart(cluster):
    cluster.stop_node(cluster.nodes[0])
    cluster.start()


def test_paused_mirror_learns_of_revocations_and_takes_nothing_else(sites):
    (source,), (target,) = sites.source.nodes, sites.target.nodes
    for node in (source, target):
        create_writer(node, "app")
    follow(sites, BUCKET)
    rows(sites, "pause", BUCKET)
    assert differences(sites, *DRY_RUN) == {}

    succeed(source, "user", "key", "delete", "app", "KEYOFAPP", "--yes")
    put_policy(sites.source_s3, BUCKET, deny_agent("Later"))
    put(sites, BUCKET, "damage")
    snapshots = run_json(source, "snapshot", "list", BUCKET)
    found = differences(sites, *DRY_RUN, exit_code=1)
    assert found.keys() == {OPEN, ("policy", "more_open")}
    assert named(found[OPEN]) == {"KEYOFAPP"}
    verified = differences(sites, "verify", BUCKET, exit_code=1)
    assert verified[OPEN] == found[OPEN]
    assert verified["policy", "more_open"].count("is missing") == 1
    assert run_json(source, "snapshot", "list", BUCKET) == snapshots
    assert "was paused" in str(planned(sites, BUCKET))  # The console's request fetches nothing.

    assert differences(sites, "promote", BUCKET, "--yes") == found
    assert listing(sites.target_s3, BUCKET).keys() == {"key"}
    assert error_code(sites.target_s3.get_bucket_policy, Bucket=BUCKET) == "NoSuchBucketPolicy"


def test_pause_fails_strict_until_the_source_has_answered_again(sites):
    follow(sites, BUCKET)
    rows(sites, "pause", BUCKET)
    sites.link.cut()
    assert "was paused" in differences(sites, *DRY_RUN, exit_code=1)[OUTDATED]
    rows(sites, "resume", BUCKET)
    restart(sites.target)
    assert "was paused" in differences(sites, *DRY_RUN, exit_code=1)[OUTDATED]
    sites.link.heal()
    rows(sites, "wait", BUCKET)
    sites.link.cut()
    assert differences(sites, *DRY_RUN, exit_code=1).keys() == {NOTE}


def test_source_that_hangs_delays_a_promotion_only_briefly(sites, clock):
    clock.write_text("-3600")  # The source's clock is an hour ahead throughout.
    follow(sites, BUCKET)
    with sites.source.paused(sites.source.nodes[0]):
        sites.link.cut()  # No answer is under way when the clock moves.
        sites.target.wait(lambda: rows(sites, "list")[0]["error"], "the mirror notices the loss")
        restart(sites.target)
        sites.link.heal()
        clock.write_text("3600")
        (row,) = rows(sites, "promote", BUCKET, "--yes", "--strict", "--timeout", "1s", exit_code=1)
    (note,) = row["protection_differences"]
    assert (note["aspect"], note["consequence"]) == NOTE
    assert "did not answer" in note["message"]
    assert 7200 <= row["rights_age_s"] < 7500
    clock.write_text("0")
    sites.target_s3.put_object(Bucket=BUCKET, Key="new")


def test_source_that_refused_the_mirror_for_long_fails_strict_also_once_it_is_lost(sites, clock):
    (source,) = sites.source.nodes
    key = new_key(sites, "--policy", "SOSMirrorAccess")
    follow(sites, BUCKET, key=key)
    (user,) = run_json(source, "user", "list")
    succeed(source, "user", "disable", user["UserName"])
    put(sites, BUCKET, "later")  # This ends the mirror's long poll, which may have begun before.
    sites.target.wait(lambda: rows(sites, "list")[0]["error"], "the source refuses the key")
    assert "does not accept the access key" in differences(sites, *DRY_RUN, exit_code=1)[NOTE]

    clock.write_text("600")
    assert "still answered" in differences(sites, *DRY_RUN, exit_code=1)[OUTDATED]
    sites.target.wait(lambda: "still answered" in str(planned(sites, BUCKET)), "it is recorded")
    sites.link.cut()
    restart(sites.target)
    found = differences(
        sites, "promote", BUCKET, "--yes", "--strict", "--timeout", "1s", exit_code=1
    )
    assert "still answered" in found[OUTDATED]
    sites.target_s3.put_object(Bucket=BUCKET, Key="new")


def test_next_leader_knows_that_a_long_round_outlasted_the_rights(tmp_path, clock):
    environment = {"SOS_TEST_CLOCK_FILE": str(clock)}
    with two_sites(tmp_path, target_count=3, target_environment=environment) as sites:
        sites.source_s3.create_bucket(Bucket=BUCKET)
        follow(sites, BUCKET)
        rows(sites, "set", BUCKET, "--bandwidth", "32KiB")
        rows(sites, "wait", BUCKET)
        received_bytes = sites.link.received_bytes
        put(sites, BUCKET, "large", bytes(16 * MIB))
        sites.target.wait(lambda: sites.link.received_bytes > received_bytes + 64 * KIB, "a round")
        clock.write_text("600")
        sites.target.wait(lambda: "still answered" in str(planned(sites, BUCKET)), "it is recorded")
        assert differences(sites, *DRY_RUN) == {}

        sites.link.cut()
        leader = sites.target.leader()
        sites.target.stop_node(leader)
        other = next(node for node in sites.target.nodes if node is not leader)
        sites.target.leader()
        assert "still answered" in differences(sites, *DRY_RUN, exit_code=1, node=other)[OUTDATED]

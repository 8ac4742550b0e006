"""What both sites report before a disaster: skipped buckets, a source's mirrors, and findings."""

import json
import re
from pathlib import Path

from click.testing import CliRunner

from sos.cli.commands import sos
from tests.support.cluster.mirror_commands import new_key, prefix_key
from tests.support.cluster.mirrors import TARGET_MASTER_KEY, put_read_policy, two_sites
from tests.support.cluster.nodes import ROOT_ACCESS_KEY
from tests.support.cluster.operator import run, run_json


def fill(sites):
    """Create a plain bucket, one with a Deny on a folder, and one of a second account."""
    node = sites.source.nodes[0]
    for bucket in ("plain", "guarded"):
        sites.source_s3.create_bucket(Bucket=bucket)
    put_read_policy(sites.source_s3, "guarded", "Deny", "quarantine/*")
    run_json(node, "account", "create", "second")
    run_json(node, "bucket", "create", "foreign", "--account", "second")


def findings(node, code):
    found = json.loads(run(node, "doctor", "--json").stdout)
    return [each for each in found if each["code"] == code]


def skipped(sites):
    search, *_ = run_json(sites.target.nodes[0], "mirror", "list")
    return {each["bucket"]: each["reason"] for each in search["skipped"]}


def succeed(sites, *words):
    done = sites.mirror(*words)
    assert done.exit_code == 0, (done.output, done.exception)
    return done.output


def assert_only_strict_fails(cluster):
    cluster.wait(lambda: run(cluster.nodes[0], "doctor").exit_code == 0, "doctor passes")
    assert run(cluster.nodes[0], "doctor", "--strict").exit_code == 1


def test_every_command_names_a_skipped_bucket_even_after_the_source_is_lost(tmp_path):
    def assert_named(*words):
        output = succeed(sites, *words)
        assert "--all skips guarded: a Deny" in output
        assert "other accounts need their own key" in output
        assert "foreign" not in output

    with two_sites(tmp_path) as sites:
        target = sites.target.nodes[0]
        fill(sites)
        sites.key = new_key(sites, "--policy", "SOSMirrorAccess")
        by_name = sites.mirror("create", "guarded", "--from", sites.link.url)
        assert "may not mirror guarded: a Deny" in f"{by_name.output}{by_name.exception}"

        assert_named("create", "--all", "--from", sites.link.url)
        assert_named("list")
        assert_named("wait", "--all")
        assert_named("verify", "--all")
        assert "guarded" in findings(target, "bucket-is-not-mirrored")[0]["what"]
        assert_only_strict_fails(sites.target)
        assert "guarded" not in target.admin("/status")[1]
        assert target.admin("/findings")[0] in (401, 403)

        sites.link.cut()
        assert_named("promote", "--all", "--yes", "--timeout", "1s")


def test_skipped_buckets_depend_on_the_key_and_can_be_included(tmp_path):
    with two_sites(tmp_path) as sites:
        source, target, root = sites.source.nodes[0], sites.target.nodes[0], sites.key
        fill(sites)
        pair = run_json(source, "key", "create", "--bucket", "plain")
        sites.add("--all", key=(pair["access_key"], pair["secret_key"]))
        assert skipped(sites) == {}
        narrow = prefix_key(source, "plain", tmp_path)
        for sites.key, known in ((narrow, set()), (root, {"foreign", "guarded"})):
            succeed(sites, "set", "--all", "--new-key")
            succeed(sites, "wait", "--all")
            assert skipped(sites).keys() == known

        sites.source_s3.delete_bucket_policy(Bucket="guarded")
        pair = run_json(source, "key", "create", "--account", "second")
        sites.add("foreign", key=(pair["access_key"], pair["secret_key"]))
        succeed(sites, "wait", "--all")
        assert skipped(sites) == {}

        succeed(sites, "delete", "plain", "--yes")
        assert "--adopt`" in skipped(sites)["plain"]
        run_json(target, "bucket", "delete", "plain", "--force")
        assert "--all skips plain: its mirror was removed" in succeed(sites, "verify", "--all")
        assert not findings(target, "bucket-is-not-mirrored")[0]["fails_strict"]
        succeed(sites, *skipped(sites)["plain"].split("`")[1].split()[2:])
        assert skipped(sites) == {}


def test_skipped_bucket_fails_strict_until_the_deny_exempts_the_key(tmp_path):
    with two_sites(tmp_path) as sites:
        fill(sites)
        strict = sites.mirror("create", "--all", "--from", sites.link.url, "--strict")
        assert (strict.exit_code, "buckets without a mirror" in strict.stderr) == (1, True)

        policy = json.loads(sites.source_s3.get_bucket_policy(Bucket="guarded")["Policy"])
        exemption = {"ArnNotLike": {"aws:PrincipalArn": "arn:aws:iam::*:user/*"}}
        policy["Statement"][0]["Condition"] = exemption
        sites.source_s3.put_bucket_policy(Bucket="guarded", Policy=json.dumps(policy))
        sites.key = new_key(sites, "--policy", "SOSMirrorAccess")
        succeed(sites, "set", "--all", "--new-key")
        assert "mirror of guarded" in succeed(sites, "wait", "--all")
        assert skipped(sites) == {}


def test_source_shows_who_mirrors_it_and_how_far_behind(tmp_path):
    with two_sites(tmp_path) as sites:
        source, cluster_id = sites.source.nodes[0], sites.target.nodes[0].status()["cluster_id"]

        def remote():
            return run_json(source, "bucket", "show", "photos")["mirrored_by"]

        sites.source_s3.create_bucket(Bucket="photos")
        sites.source_s3.put_object(Bucket="photos", Key="large", Body=bytes(4 << 20))
        sites.add("photos", "--bandwidth", "16KiB")
        (first,) = sites.source.wait(remote, "the first copy has begun")
        assert (first["cluster"], first["state"], first["lag_s"]) == (cluster_id, "copying", None)

        succeed(sites, "set", "photos", "--bandwidth", "0")
        sites.source.wait(lambda: remote()[0]["lag_s"] == 0, "the copy is confirmed", deadline_s=90)
        line = f"{cluster_id} mirrors photos with the key {ROOT_ACCESS_KEY}: up to date"
        line += ", last recorded contact "
        assert line in run(source, "mirror", "list").stdout
        assert line in run(source, "bucket", "show", "photos").stdout
        assert f"{cluster_id} mirrors 1 bucket: up to date" in run(source, "status").stdout
        assert not any(name in source.admin("/status")[1] for name in ("photos", ROOT_ACCESS_KEY))
        assert run_json(source, "mirror", "list") == []

        sites.link.cut()
        sites.source_s3.delete_object(Bucket="photos", Key="large")
        assert remote()[0]["lag_s"] > 0
        sites.link.heal()
        sites.source.wait(lambda: remote()[0]["lag_s"] == 0, "the mirror follows", deadline_s=90)
        succeed(sites, "delete", "photos", "--yes")
        assert remote() == []


def test_doctor_reports_an_open_mirror_and_what_a_promotion_would_lose(tmp_path):
    with two_sites(tmp_path) as sites:
        node = sites.target.nodes[0]
        sites.source_s3.create_bucket(Bucket="photos")
        sites.add("photos")
        succeed(sites, "wait", "photos")
        sites.target.wait(lambda: run(node, "doctor", "--strict").exit_code == 0, "doctor passes")

        put_read_policy(sites.target_s3, "photos", "Allow", "*")
        assert findings(node, "mirror-is-more-open")[0]["fails_strict"]
        assert_only_strict_fails(sites.target)
        succeed(sites, "set", "photos", "--access", "own")
        assert not findings(node, "mirror-is-more-open")[0]["fails_strict"]
        succeed(sites, "set", "photos", "--access", "source")
        assert not findings(node, "mirror-is-more-open")

        run_json(sites.source.nodes[0], "user", "create", "alice", "--policy", "read-write")
        succeed(sites, "wait", "photos")
        assert "alice" in findings(node, "promotion-would-change-protection")[0]["what"]
        assert "alice" not in node.admin("/status")[1]


def test_advice_for_a_secret_in_clear_leaves_no_valid_secret_on_the_disk(tmp_path):
    with two_sites(tmp_path, target_environment={}) as sites:
        node, code = sites.target.nodes[0], "source-secret-is-stored-in-clear"

        def is_on_disk(key):
            files = (path for path in Path(node.data).rglob("*") if path.is_file())
            return any(key[1].encode() in path.read_bytes() for path in files)

        old, sites.key = (new_key(sites, "--policy", "SOSMirrorAccess") for _ in range(2))
        sites.source_s3.create_bucket(Bucket="photos")
        sites.add("--all", key=old)
        (finding,) = findings(node, code)
        assert_only_strict_fails(sites.target)
        for flags, exit_code in (((), 0), (("--strict",), 1)):
            words = ["doctor", *flags, "--admin", f"{node.host}:{node.admin_port}"]
            keyless = CliRunner().invoke(sos, words)
            assert (keyless.exit_code, "were not checked" in keyless.stdout) == (exit_code, True)

        sites.target.stop_node(node)
        assert is_on_disk(old)
        node.environment = {**node.environment, "SOS_MASTER_KEY": TARGET_MASTER_KEY}
        sites.target.start()
        sites.target.wait(lambda: not findings(node, code), "the secret is encrypted")
        succeed(sites, *finding["do"].split("`")[1].split()[2:])
        assert run(sites.source.nodes[0], "key", "delete", old[0]).exit_code == 0
        succeed(sites, "wait", "--all", "--timeout", "60s")
        sites.target.stop_node(node)
        assert not is_on_disk(sites.key)


def test_only_the_root_key_of_the_source_gets_a_warning(tmp_path):
    with two_sites(tmp_path) as sites:
        source = sites.source.nodes[0]
        sites.source_s3.create_bucket(Bucket="photos")
        warning = "the source's root key"
        added = sites.mirror("create", "photos", "--from", sites.link.url)
        assert (added.exit_code, warning in added.stderr) == (0, True)
        assert warning in sites.mirror("set", "photos", "--new-key").stderr

        create, replace = (text.split() for text in re.findall("`sos (.*?)`", added.stderr)[:2])
        user = run_json(source, *create)
        changed = sites.mirror(*replace[1:], key=(user["access_key"], user["secret_key"]))
        assert (changed.exit_code, warning in changed.stderr) == (0, False)

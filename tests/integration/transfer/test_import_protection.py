"""`sos import` never makes a copy more open, or sooner to expire, than its source."""

import json
import re
import shlex
from datetime import UTC, datetime, timedelta

import pytest
from click.testing import CliRunner

from sos.cli.commands import sos
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.operator import error_code, http_status, run_json, s3_client
from tests.support.s3.imports import import_report, isolated_variables, problems
from tests.support.s3.source_proxy import refuse, source_proxy, with_headers

KEYS = {"AWS_ACCESS_KEY_ID": ROOT_ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": ROOT_SECRET_KEY}
READ = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}


def serve(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("import"), count=1) as cluster:
        cluster.start()
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    yield from serve(tmp_path_factory)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    yield from serve(tmp_path_factory)


@pytest.fixture(scope="module")
def old(source):
    return s3_client(source)


@pytest.fixture(scope="module")
def new(node):
    return s3_client(node)


@pytest.fixture
def bucket(request):
    return re.sub(r"[^a-z]+", "-", request.node.name)[-55:].strip("-")


@pytest.fixture
def run(source, node, bucket):
    return lambda *words: import_report(node, source.endpoint, KEYS, bucket, *words)


@pytest.fixture
def status(node, bucket):
    return lambda key: http_status(f"{node.endpoint}/{bucket}/{key}")


def run_printed(report, keys=KEYS):
    """Run the one command that a report suggests, and return its exit code."""
    (command,) = set(re.findall(r': (sos import [^"]*)"', json.dumps(report)))
    done = CliRunner().invoke(
        sos, shlex.split(command)[1:], env=isolated_variables(keys), catch_exceptions=False
    )
    return done.exit_code


def open_bucket(s3, bucket):
    s3.create_bucket(Bucket=bucket, ObjectOwnership="ObjectWriter")
    s3.delete_public_access_block(Bucket=bucket)


def put_policy(s3, bucket, *statements):
    rows = [{"Resource": f"arn:aws:s3:::{bucket}/*"} | row for row in statements]
    s3.put_bucket_policy(
        Bucket=bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": rows})
    )


def put_expiry(s3, bucket, days, **filters):
    rule = {"ID": "old", "Status": "Enabled", "Filter": filters, "Expiration": {"Days": days}}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})


def put_block(s3, bucket, flag):
    s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration={flag: True})


def disable_acls(s3, bucket):
    rules = [{"ObjectOwnership": "BucketOwnerEnforced"}]
    s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls={"Rules": rules})


def by_policy(s3, bucket):
    put_policy(s3, bucket, READ)


def by_object_acl(s3, bucket):
    s3.put_object_acl(Bucket=bucket, Key="k", ACL="public-read")


def by_bucket_acl(s3, bucket):
    s3.put_bucket_acl(Bucket=bucket, ACL="public-read")


# How the source opens the key "k" or its listing, and how it closes that again.
CLOSINGS = {
    "policy removed": (by_policy, lambda s3, name: s3.delete_bucket_policy(Bucket=name)),
    "policy narrowed": (
        by_policy,
        lambda s3, name: put_policy(s3, name, READ | {"Resource": f"arn:aws:s3:::{name}/www/*"}),
    ),
    "deny added": (
        by_policy,
        lambda s3, name: put_policy(s3, name, READ, READ | {"Effect": "Deny", "Condition": ANYONE}),
    ),
    "policy blocked": (by_policy, lambda s3, name: put_block(s3, name, "RestrictPublicBuckets")),
    "bucket acl": (by_bucket_acl, lambda s3, name: s3.put_bucket_acl(Bucket=name, ACL="private")),
    "acls ignored": (by_object_acl, lambda s3, name: put_block(s3, name, "IgnorePublicAcls")),
    "acls disabled": (by_object_acl, disable_acls),
    "object acl": (
        by_object_acl,
        lambda s3, name: s3.put_object_acl(Bucket=name, Key="k", ACL="private"),
    ),
}
ANYONE = {"StringEquals": {"aws:PrincipalType": "Anonymous"}}


@pytest.mark.parametrize("closing", CLOSINGS)
def test_nothing_is_copied_until_the_printed_command_ran(old, new, bucket, run, status, closing):
    publish, close = CLOSINGS[closing]
    key = "" if publish is by_bucket_acl else "k"
    open_bucket(old, bucket)
    old.put_object(Bucket=bucket, Key="k")
    publish(old, bucket)
    assert run()["problems"] == []
    close(old, bucket)
    old.put_object(Bucket=bucket, Key="secret")

    dry, report = run("--dry-run"), run()

    assert problems(dry) == problems(report) == [("bucket", "")]
    cause = report["problems"][0]["message"].partition(", because ")[2]
    assert cause in dry["problems"][0]["message"]
    assert cause in " ".join(run("--verify")["notes"])
    assert dry["totals"]["copied"] == 0
    assert error_code(new.head_object, Bucket=bucket, Key="secret") == "404"
    assert status(key) == 200
    assert run_printed(report) == 0
    assert status(key) == status("secret") == 403
    assert run("--strict")["comparison"]["totals"]["equal"] == 2


@pytest.mark.parametrize("change", ["removed", "longer"])
def test_rule_that_the_source_has_dropped_expires_nothing(old, new, bucket, run, change):
    old.create_bucket(Bucket=bucket)
    put_expiry(old, bucket, 1)
    run()
    if change == "removed":
        old.delete_bucket_lifecycle(Bucket=bucket)
    else:
        put_expiry(old, bucket, 99)
    old.put_object(Bucket=bucket, Key="k")

    report = run()

    assert error_code(new.head_object, Bucket=bucket, Key="k") == "404"
    assert run_printed(report) == 0
    expiries = [s3.head_object(Bucket=bucket, Key="k").get("Expiration") for s3 in (old, new)]
    assert expiries[0] == expiries[1]
    assert run("--strict")["problems"] == []


def test_rule_that_the_source_has_added_stops_no_object(old, bucket, run):
    old.create_bucket(Bucket=bucket)
    put_expiry(old, bucket, 9)
    run()
    (rule,) = old.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
    rules = {"Rules": [rule, rule | {"ID": "soon", "Expiration": {"Days": 1}}]}
    old.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=rules)
    old.put_object(Bucket=bucket, Key="k")

    report = run()

    assert (problems(report), report["totals"]["copied"]) == ([("conflict", "")], 1)
    assert run_printed(report) == 0


def test_pause_and_first_deny_are_added_before_the_objects(source, node, old, new, bucket, run):
    old.create_bucket(Bucket=bucket)
    put_expiry(old, bucket, 1)
    run()
    run_json(source, "lifecycle", "pause", bucket)
    put_policy(old, bucket, READ | {"Effect": "Deny", "Action": "s3:DeleteObject"})
    old.put_object(Bucket=bucket, Key="k")

    assert run("--strict")["problems"] == []

    assert node.status()["lifecycle_paused_buckets"]
    assert error_code(new.delete_object, Bucket=bucket, Key="k") == "AccessDenied"


def test_live_website_of_a_pinned_source_stops_the_import(source, old, bucket, run):
    old.create_bucket(Bucket=bucket)
    run_json(source, "bucket", "website", bucket, "--index", "index.html")
    run()
    run_json(source, "snapshot", "create", bucket, "released")
    run_json(source, "bucket", "website", bucket, "--snapshot", "released")

    report = run()

    assert problems(report) == [("bucket", "")]
    assert run_printed(report) == 0
    assert "The website is off" in str(run()["protection_differences"])


def test_open_bucket_is_skipped_and_the_others_arrive(old, new, bucket, run, status):
    for name in (bucket, "next"):
        old.create_bucket(Bucket=name)
        old.put_object(Bucket=name, Key="k")
    open_bucket(new, bucket)
    by_policy(new, bucket)

    report = run("--bucket", "next")

    assert [problem["bucket"] for problem in report["problems"]] == [bucket]
    assert error_code(new.head_object, Bucket=bucket, Key="k") == "404"
    new.head_object(Bucket="next", Key="k")
    assert run("--allow-more-open")["problems"] == []
    assert status("k") == 200


def test_correction_neither_publishes_nor_expires_what_clients_wrote(old, new, bucket, run, status):
    for s3, key, days in ((old, "theirs", 9), (new, "ours", 1)):
        open_bucket(s3, bucket)
        s3.put_object(Bucket=bucket, Key=key)
        put_expiry(s3, bucket, days)
    put_policy(old, bucket, READ, READ | {"Effect": "Deny", "Action": "s3:DeleteObject"})

    run_printed(run())

    assert status("ours") == 403
    assert "Expiration" not in new.head_object(Bucket=bucket, Key="ours")
    assert error_code(new.delete_object, Bucket=bucket, Key="theirs") == "AccessDenied"
    assert run()["comparison"]["totals"]["equal"] == 1


def test_another_account_gets_the_objects_only_on_request(source, node, old, bucket, run):
    old.create_bucket(Bucket=bucket)
    old.put_object(Bucket=bucket, Key="k")
    run_json(node, "account", "create", "tenant")
    run_json(node, "bucket", "create", bucket, "--account", "tenant")

    report = run()

    assert (problems(report), report["totals"]["copied"]) == ([("bucket", "")], 0)
    assert run_printed(report) == 0
    assert run()["problems"] == []


def test_deny_of_a_user_that_stays_behind_stops_nothing(source, old, bucket, run, tmp_path):
    old.create_bucket(Bucket=bucket)
    deny = {"Effect": "Deny", "Action": "s3:*", "Resource": f"arn:aws:s3:::{bucket}/*"}
    (tmp_path / "deny.json").write_text(json.dumps({"Statement": [deny]}))
    run_json(source, "user", "create", "intern", "--policy-file", str(tmp_path / "deny.json"))

    for _ in range(2):
        report = run()
        assert report["problems"] == []
        assert [found["aspect"] for found in report["protection_differences"]] == ["identities"]


# --- sources that do not show everything ----------------------------------------------------------
class Proxied:
    """What ``source_proxy`` needs to know of a node."""

    access_key = ROOT_ACCESS_KEY
    secret_key = ROOT_SECRET_KEY

    def __init__(self, node):
        self.port = node.s3_port


@pytest.mark.parametrize("is_blocked", [True, False], ids=["blocked", "served"])
@pytest.mark.parametrize("publish", [by_policy, by_object_acl, by_bucket_acl])
def test_accounts_block_is_found(source, node, old, bucket, status, publish, is_blocked):
    key = "" if publish is by_bucket_acl else "k"
    open_bucket(old, bucket)
    old.put_object(Bucket=bucket, Key="k")
    publish(old, bucket)

    def like_aws(request):
        is_refused = is_blocked and not request.is_signed
        answer = refuse(403, "AccessDenied") if is_refused else request.forward()
        return with_headers(answer, {"server": "AmazonS3"})

    with source_proxy(Proxied(source), like_aws) as url:
        for _ in range(2):
            report = import_report(node, url, KEYS, bucket)
            assert report["problems"] == []
            assert status(key) == (403 if is_blocked else 200)
            if report["totals"]["copied"]:
                first = report
        if is_blocked:
            assert run_printed(first) == 0
            assert status(key) == 200
            assert problems(import_report(node, url, KEYS, bucket)) == [("bucket", "")]


@pytest.mark.parametrize("selector", ["policy", "publicAccessBlock"])
def test_unreadable_setting_counts_as_closed(source, node, old, new, bucket, run, status, selector):
    open_bucket(old, bucket)
    by_policy(old, bucket)
    old.put_object(Bucket=bucket, Key="first")
    run()
    old.put_object(Bucket=bucket, Key="k")

    def hides(request):
        return refuse(403, "AccessDenied") if selector in request.query else None

    with source_proxy(Proxied(source), hides) as url:
        report = import_report(node, url, KEYS, bucket)
        assert error_code(new.head_object, Bucket=bucket, Key="k") == "404"
        run_printed(report)
        assert import_report(node, url, KEYS, bucket)["comparison"]["totals"]["equal"] == 2

    assert status("first") == status("k") == 403


def test_folder_goes_into_a_public_bucket_only_by_name(node, new, bucket, status, tmp_path):
    (tmp_path / bucket).mkdir()
    (tmp_path / bucket / "k").write_text("page")
    open_bucket(new, bucket)
    by_policy(new, bucket)

    assert problems(import_report(node, str(tmp_path), {}, bucket)) == [("bucket", "")]
    assert error_code(new.head_object, Bucket=bucket, Key="k") == "404"

    words = ["import", "--from", str(tmp_path / bucket), "--into", bucket]
    words += ["--admin", f"127.0.0.1:{node.admin_port}"]
    assert CliRunner().invoke(sos, words, env=isolated_variables({})).exit_code == 0
    assert status("k") == 200


def test_only_a_rule_that_can_expire_a_file_stops_a_folder(node, new, bucket, tmp_path):
    (tmp_path / "page").write_text("page")
    new.create_bucket(Bucket=bucket)
    rules = [
        {"Filter": {}, "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 7}},
        {"Filter": {"Prefix": "logs/"}, "Expiration": {"Days": 7}},
    ]
    configuration = {"Rules": [rule | {"Status": "Enabled"} for rule in rules]}
    new.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=configuration)
    words = ["import", "--from", str(tmp_path), "--into", bucket]
    words += ["--admin", f"127.0.0.1:{node.admin_port}"]

    assert CliRunner().invoke(sos, words, env=isolated_variables({})).exit_code == 0
    new.head_object(Bucket=bucket, Key="page")
    assert len(new.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]) == 2

    (tmp_path / "logs").mkdir()
    (tmp_path / "logs" / "k").write_text("log")
    done = CliRunner().invoke(sos, words, env=isolated_variables({}))
    assert error_code(new.head_object, Bucket=bucket, Key="logs/k") == "404"
    assert "deletes all lifecycle rules of the bucket" in done.stdout


def test_corrected_acl_is_no_change_by_a_client(node, old, new, bucket, run):
    run_json(node, "cluster", "raise-level", "--yes")
    open_bucket(old, bucket)
    for key in ("gone", "k", "ours"):
        old.put_object(Bucket=bucket, Key=key, ACL="public-read")
    run()
    new.put_object_acl(Bucket=bucket, Key="ours", ACL="public-read-write")
    for key in ("gone", "k", "ours"):
        old.put_object_acl(Bucket=bucket, Key=key, ACL="private")
    assert run_printed(run()) == 0
    old.put_object(Bucket=bucket, Key="k", Body=b"new")
    for key in ("gone", "ours"):
        old.delete_object(Bucket=bucket, Key=key)

    assert problems(run("--delete", "--yes")) == [("conflict", "ours")]

    assert new.get_object(Bucket=bucket, Key="k")["Body"].read() == b"new"
    assert error_code(new.head_object, Bucket=bucket, Key="gone") == "404"


# --- MinIO ----------------------------------------------------------------------------------------
@pytest.fixture
def from_minio(node, minio, bucket):
    return lambda *words: import_report(node, minio.endpoint, minio.variables, bucket, *words)


def test_bucket_that_minio_made_private_gets_no_object(minio, new, bucket, from_minio, status):
    old = minio.client()
    old.create_bucket(Bucket=bucket)
    by_policy(old, bucket)
    assert from_minio("--strict")["problems"] == []
    old.delete_bucket_policy(Bucket=bucket)
    old.put_object(Bucket=bucket, Key="secret", Body=b"1")

    report = from_minio()

    assert error_code(new.head_object, Bucket=bucket, Key="secret") == "404"
    assert run_printed(report, minio.variables) == 0
    assert status("secret") == 403
    assert from_minio("--strict")["problems"] == []


def test_allows_beside_a_lost_deny_wait_for_the_printed_command(minio, bucket, from_minio, status):
    old = minio.client()
    old.create_bucket(Bucket=bucket)
    old.put_object(Bucket=bucket, Key="k", Body=b"1")
    deny = {"Effect": "Deny", "Resource": f"arn:aws:s3:::{bucket}/${{ldap:username}}/*"}
    put_policy(old, bucket, READ, READ | deny)

    dry, report = from_minio("--dry-run"), from_minio()

    assert all("Allows were withheld" in str(each["notes"]) for each in (dry, report))
    assert status("k") == 403
    run_printed(report, minio.variables)
    assert status("k") == 200


def test_empty_bucket_with_acls_ignores_public_ones(minio, new, bucket, from_minio, status):
    minio.client().create_bucket(Bucket=bucket)
    open_bucket(new, bucket)

    assert from_minio()["problems"] == []

    new.put_object(Bucket=bucket, Key="k", ACL="public-read")
    assert status("k") == 403


def test_later_locks_are_found_and_carried(node, minio, new, bucket, from_minio):
    old = minio.client()
    old.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    for key in ("held", "retained"):
        old.put_object(Bucket=bucket, Key=key, Body=b"1")
    from_minio()
    old.put_object_legal_hold(Bucket=bucket, Key="held", LegalHold={"Status": "ON"})
    retention = {"Mode": "COMPLIANCE", "RetainUntilDate": datetime.now(UTC) + timedelta(days=1)}
    old.put_object_retention(Bucket=bucket, Key="retained", Retention=retention)

    def hides_holds(request):
        if "legal-hold" in request.query:
            return refuse(403, "AccessDenied")
        return with_headers(request.forward(), {"x-amz-object-lock-legal-hold": ""})

    assert problems(from_minio("--verify")) == [("different", "held"), ("different", "retained")]
    assert from_minio()["totals"]["updated"] == 2
    with source_proxy(minio, hides_holds) as url:
        assert problems(import_report(node, url, minio.variables, bucket)) == [("attribute", "")]

    for version in new.list_object_versions(Bucket=bucket)["Versions"]:
        target = {"Bucket": bucket, "Key": version["Key"], "VersionId": version["VersionId"]}
        assert error_code(new.delete_object, **target) == "AccessDenied"


@pytest.mark.parametrize("use", ["nothing", "deep", "rule", "policy", "user"])
def test_tags_are_compared_if_used(node, old, new, bucket, run, tmp_path, use):
    tagged = {"Condition": {"StringEquals": {"s3:ExistingObjectTag/temporary": "yes"}}}
    open_bucket(old, bucket)
    old.put_object(Bucket=bucket, Key="k", Tagging="temporary=yes")
    if use == "rule":
        put_expiry(old, bucket, 9, Tag={"Key": "temporary", "Value": "yes"})
    elif use == "policy":
        put_policy(old, bucket, READ | tagged)
    elif use == "user":
        allow = {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"}
        (tmp_path / "tags.json").write_text(json.dumps({"Statement": [allow | tagged]}))
        run_json(node, "user", "create", "by-tag", "--policy-file", str(tmp_path / "tags.json"))
    run()
    old.delete_object_tagging(Bucket=bucket, Key="k")
    flags = ["--deep"] if use == "deep" else []

    verified, imported = run("--verify", *flags), run(*flags)

    if use == "user":
        run_json(node, "user", "delete", "by-tag", "--force")
    is_compared = use != "nothing"
    assert problems(verified) == [("different", "k")] * is_compared
    assert imported["totals"]["updated"] == is_compared
    assert bool(new.get_object_tagging(Bucket=bucket, Key="k")["TagSet"]) is not is_compared

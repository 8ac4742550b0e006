"""What `sos bucket website` reports is what a visitor sees, and its advice works as printed."""

import json
import uuid
from contextlib import closing
from http.client import HTTPConnection

import pytest
from botocore.exceptions import ClientError

from tests.support.cluster import shell
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster, free_ports
from tests.support.cluster.operator import s3_client
from tests.support.s3 import minio

RULES = [{"Condition": {"KeyPrefixEquals": "a&b/"}, "Redirect": {"ReplaceKeyPrefixWith": ""}}]


def run(line, **options):
    return shell.run(
        line.removeprefix("sos "),
        default_port=0,
        SOS_ROOT_SECRET_KEY=ROOT_SECRET_KEY,
        AWS_ACCESS_KEY_ID=ROOT_ACCESS_KEY,
        AWS_SECRET_ACCESS_KEY=ROOT_SECRET_KEY,
        **options,
    )


def succeed(line):
    done = run(line)
    assert done.code == 0, done
    return done.out


class Site:
    def __init__(self, node, port):
        self.node, self.port, self.s3 = node, port, s3_client(node)
        self.name = f"site-{uuid.uuid4().hex[:8]}"
        self.target = f"{self.name} --admin 127.0.0.1:{node.admin_port}"
        self.s3.create_bucket(Bucket=self.name)

    def set(self, flags=""):
        return json.loads(succeed(f"bucket website {self.target} {flags} --json"))

    def pin_on_terminal(self, name):
        """Answer no if the command asks."""
        line = f"bucket website {self.target} --snapshot {name}"
        return run(line, terminals=("stdin", "stdout"), typed="n\n")

    def upload(self, body, key="index.html"):
        self.s3.put_object(Bucket=self.name, Key=key, Body=body)

    def visit(self, path="/"):
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=30)) as connection:
            connection.request("GET", path, headers={"Host": f"{self.name}.localhost"})
            reply = connection.getresponse()
            return reply.status, reply.read()

    def problems(self, flags=""):
        report = self.set(flags)
        assert report["is_public"] == (self.visit()[0] < 400), report
        return {each["code"]: each["command"] for each in report["problems"]}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("website"), count=1) as cluster:
        (node,) = cluster.nodes
        (port,) = free_ports(1, beside=[node.node_port, node.s3_port, node.admin_port])
        node.flags += ["--website", f"127.0.0.1:{port}", "--website-domain", "localhost"]
        cluster.start()
        yield node, port


@pytest.fixture
def site(server):
    return Site(*server)


def test_advice_publishes_a_site_and_undoes_a_switch(site):
    succeed(succeed(f"bucket website {site.target}").split("`")[1])
    assert site.set()["url"] == f"http://{site.name}.localhost:{site.port}/"
    succeed(site.problems()["no_permission"])
    succeed(f"snapshot create {site.target} empty")
    site.upload(b"one")
    succeed(f"snapshot create {site.target} v1")
    site.upload(b"two")
    unpin = site.set("--snapshot v1")["undo"]
    undo = site.set("--snapshot empty")["undo"]
    assert site.problems() == {"missing_page": None}
    succeed(undo)
    assert site.problems("--error 404.html") == {"missing_page": None}
    assert site.visit() == (200, b"one")
    succeed(unpin)
    assert site.visit() == (200, b"two")
    assert "v1" in succeed(run(f"bucket website {site.target} --snapshot v9").err.split("`")[1])


def test_a_block_and_a_deny_are_named(site):
    site.upload(b"app", "app.html")
    succeed(f"bucket public {site.target} --prefix app")
    assert "no_permission" in site.problems("--fallback app.html")
    succeed(f"bucket public {site.target}")
    assert site.problems() == {"missing_page": None}
    site.upload(b"one")
    for restricts, expected in ((True, {"blocked": None}), (False, {})):
        block = {"RestrictPublicBuckets": restricts}
        site.s3.put_public_access_block(Bucket=site.name, PublicAccessBlockConfiguration=block)
        assert site.problems() == expected
    policy = json.loads(site.s3.get_bucket_policy(Bucket=site.name)["Policy"])
    policy["Statement"][0] |= {
        "Effect": "Deny",
        "Condition": {"Bool": {"aws:SecureTransport": "false"}},
    }
    site.s3.put_bucket_policy(Bucket=site.name, Policy=json.dumps(policy))
    assert site.problems() == {"denied": None}


def test_an_object_acl_does_not_publish_a_pinned_page(site):
    site.s3.delete_public_access_block(Bucket=site.name)
    site.s3.delete_bucket_ownership_controls(Bucket=site.name)
    site.s3.put_object(Bucket=site.name, Key="i", ACL="public-read")
    succeed(f"snapshot create {site.target} v1")
    assert site.problems("--index i") == {}
    assert "object ACLs" in site.set("--snapshot v1")["problems"][0]["message"]
    succeed(site.problems()["no_permission"])
    assert site.problems() == {}


def test_an_object_acl_does_not_enable_the_fallback(site):
    site.s3.delete_public_access_block(Bucket=site.name)
    site.s3.delete_bucket_ownership_controls(Bucket=site.name)
    site.s3.put_object(Bucket=site.name, Key="index.html", ACL="public-read")
    problems = site.problems("--fallback index.html")
    assert site.visit("/route")[0] == 403
    succeed(problems["no_permission"])
    assert site.problems() == {}
    assert site.visit("/route")[0] == 200


def test_settings_stay_until_they_are_named(site, tmp_path):
    (tmp_path / "rules").write_text(json.dumps(RULES))
    site.set(f"--rules {tmp_path}/rules --error e --fallback f")
    kept = {"IndexDocument": {"Suffix": "i"}, "ErrorDocument": {"Key": "e"}, "RoutingRules": RULES}
    assert site.set("--index i --unset fallback")["configuration"] == kept
    assert site.s3.get_bucket_website(Bucket=site.name).items() >= kept.items()
    assert site.problems("--redirect-all https://example.com/") == {}
    assert "add --unset redirect-all" in run(f"bucket website {site.target} --index i").err
    assert [*site.set("--index i --unset redirect-all")["configuration"]] == ["IndexDocument"]
    assert site.set("--disable")["configuration"] is None


def test_bad_input_changes_nothing(site, tmp_path):
    before = site.set("--error e")
    flags = ["--snapshot ''", "--snapshot a --live", "--disable --live", "--error x --unset error"]
    flags += ["--index a/b", "--redirect-all ftp://a", "--redirect-all https://", "--rules absent"]
    for number, text in enumerate(["", "{}", "[null]", "[1]", '[{"<": 1}]', '[{"Redirekt": {}}]']):
        (tmp_path / str(number)).write_text(text)
        flags.append(f"--rules {tmp_path}/{number}")
    for each in flags:
        assert run(f"bucket website {site.target} {each}").code in (1, 2), each
    assert site.set() == before


def test_advice_never_selects_another_cluster(site):
    text = succeed(f"bucket website {site.name} --index i --endpoint {site.node.endpoint}")
    assert f"`sos bucket public {site.name} --admin HOST:PORT`" in text


def test_reasons_need_the_right_to_list(site):
    site.set("--index i")
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:ListBucket"}
    policy = {"Statement": [deny | {"Resource": f"arn:aws:s3:::{site.name}"}]}
    site.s3.put_bucket_policy(Bucket=site.name, Policy=json.dumps(policy))
    assert site.problems() == {"undisclosed": None}


def test_a_restored_bucket_lacks_the_pinned_snapshot(site, tmp_path):
    site.upload(b"one")
    succeed(f"snapshot create {site.target} v1")
    site.set("--snapshot v1")
    succeed(f"backup create {tmp_path}/b --no-encryption --admin 127.0.0.1:{site.node.admin_port}")
    succeed(f"restore {tmp_path}/b --bucket {site.target} --into copy-{site.name}")
    site.name, site.target = f"copy-{site.name}", f"copy-{site.target}"
    succeed(f"bucket public {site.target}")
    succeed(site.problems()["missing_snapshot"])
    assert site.visit() == (200, b"one")


@pytest.fixture
def released(site):
    """A public site that is pinned to v1."""
    succeed(f"snapshot create {site.target} empty")
    site.upload(b"one")
    succeed(f"bucket public {site.target}")
    succeed(f"snapshot create {site.target} v1")
    site.set("--snapshot v1")
    return site


class Deployer:
    def __init__(self, site):
        grant = f"--bucket {site.name} --access deploy"
        pair = succeed(f"user create {site.target} {grant}").split()
        self.site = site
        self.keys = {"AWS_ACCESS_KEY_ID": pair[2], "AWS_SECRET_ACCESS_KEY": pair[5]}
        store = minio.Store(port=site.node.s3_port, access_key=pair[2], secret_key=pair[5])
        self.s3 = store.client()

    def run(self, command, flags):
        line = f"{command} {self.site.name} {flags} --endpoint {self.site.node.endpoint}"
        return shell.run(line, default_port=0, **self.keys)

    def pin(self, name):
        return self.run("bucket website", f"--snapshot {name}")


def test_deploy_key_switches_to_the_present_and_back(released):
    key = Deployer(released)
    key.s3.put_object(Bucket=released.name, Key="index.html", Body=b"two")
    assert key.run("snapshot create", "v2").code == 0
    released.upload(b"a later addition", "other")
    assert "--snapshot v1" in key.pin("v2").out
    released.upload(b"three")
    for name, page in (("v2", b"two"), ("v1", b"one"), ("v2", b"two")):
        assert key.pin(name).code == 0
        assert released.visit() == (200, page)
    assert "no index page" in key.pin("empty").err
    assert key.pin("absent").code == 1
    users = succeed(f"user list --admin 127.0.0.1:{released.node.admin_port}")
    assert f"list, read, write, delete, take snapshots, deploy in {released.name}" in users
    assert "destroy history" not in users


def test_deploy_key_cannot_publish_a_deleted_file(released):
    bucket = {"Bucket": released.name}
    released.s3.put_bucket_versioning(**bucket, VersioningConfiguration={"Status": "Enabled"})
    version = released.s3.put_object(**bucket, Key="draft")["VersionId"]
    alias = json.loads(succeed(f"snapshot create {released.target} nightly --json"))["alias"]
    released.s3.delete_object(**bucket, Key="draft")
    key = Deployer(released)
    assert "not a recorded release" in key.pin("nightly").err
    assert "Denied" in key.run("snapshot rollback", "nightly --yes").err
    for source in (f"{alias}/draft", f"{released.name}/draft?versionId={version}"):
        with pytest.raises(ClientError, match="AccessDenied"):
            key.s3.copy_object(**bucket, Key="draft", CopySource=source)
    assert released.visit("/draft")[0] == 404
    released.upload(b"redacted", "draft")
    assert "not a recorded release" in key.pin("nightly").err


def test_deploy_key_changes_neither_access_nor_history(released):
    key = Deployer(released)
    for flags in ("--live", "--disable", "--index other"):
        assert "Denied" in key.run("bucket website", flags).err
    assert "Denied" in key.run("snapshot delete", "empty").err
    assert "Denied" in key.run("bucket history", "--disable").err
    with pytest.raises(ClientError, match="AccessDenied"):
        key.s3.delete_bucket_policy(Bucket=released.name)
    released.set("--redirect-all example.com")
    assert "serves public pages" in key.pin("v1").err
    released.set("--unset redirect-all")
    succeed(f"bucket private {released.target}")
    assert "serves public pages" in key.pin("v1").err


def test_disabled_site_keeps_its_pin(released):
    released.upload(b"unreleased")
    succeed(succeed(f"bucket website {released.target} --disable").split("`")[1])
    assert released.visit() == (200, b"one")
    for flags, page in (("", b"one"), ("--live", b"unreleased"), ("", b"unreleased")):
        released.set("--disable")
        released.set(f"--index index.html {flags}")
        assert released.visit() == (200, page)


def test_pin_is_shown_and_checked(released):
    declined = released.pin_on_terminal("empty")
    assert declined.code == 1
    assert "has no 'index.html'" in declined.out
    assert "pinned to v1" in succeed(f"snapshot list {released.target}")
    assert "website is unchanged" in succeed(f"snapshot rollback {released.target} empty --yes")
    assert released.visit() == (200, b"one")


def test_fallback_with_a_leading_slash_counts_as_a_front_page(released):
    released.set("--index absent.html --fallback /index.html")
    assert "no index page" in Deployer(released).pin("empty").err
    released.upload(b"two")
    succeed(f"snapshot create {released.target} v2")
    assert released.pin_on_terminal("v2").code == 0
    assert released.visit() == (200, b"two")


def test_site_whose_rule_redirects_everything_needs_no_front_page(released, tmp_path):
    rules = tmp_path / "rules.json"
    rules.write_text(json.dumps([{"Redirect": {"HostName": "a.test"}}]))
    released.set(f"--rules {rules}")
    assert released.pin_on_terminal("empty").code == 0
    assert released.visit()[0] == 301


def test_publishing_a_prefix_does_not_reopen_a_blocked_site(released):
    block = {"RestrictPublicBuckets": True}
    released.s3.put_public_access_block(Bucket=released.name, PublicAccessBlockConfiguration=block)
    publish = f"bucket public {released.target} --prefix docs/"
    assert "would also reopen the whole bucket" in run(publish).err
    assert released.visit()[0] == 403
    succeed(f"bucket private {released.target}")
    succeed(publish)
    assert released.visit()[0] == 403


def test_rules_that_never_match_are_named_when_set_and_shown(released, tmp_path):
    conditions = [
        {"KeyPrefixEquals": "/old/"},
        {"KeyPrefixEquals": "https://example.com/blog/"},
        {"KeyPrefixEquals": "help/"},
        {"KeyPrefixEquals": "help/v1/"},
        {"KeyPrefixEquals": "help/", "HttpErrorCodeReturnedEquals": "404"},
        {"KeyPrefixEquals": "shop/", "HttpErrorCodeReturnedEquals": "500"},
        {"KeyPrefixEquals": "shop/", "HttpErrorCodeReturnedEquals": "404"},
        {"KeyPrefixEquals": "he"},
    ]
    statuses = {2: "302", 6: "307", 7: "308"}  # of the rules that do match
    rules = [
        {"Condition": condition, "Redirect": {"HostName": "a.test"}} for condition in conditions
    ]
    for position, status in statuses.items():
        rules[position]["Redirect"]["HttpRedirectCode"] = status
    (tmp_path / "rules.json").write_text(json.dumps(rules))
    for flags in (f"--rules {tmp_path}/rules.json", ""):
        status = released.set(flags)
        assert status["is_public"]
        found = [row["message"] for row in status["problems"] if row["code"] == "unmatched_rule"]
        assert [message.split()[1] for message in found] == ["1", "2", "4", "5", "6"]
        causes = ["as old/", "as blog/", "rule 3 matches", "rule 3 redirects", "403 and 404"]
        assert all(cause in message for cause, message in zip(causes, found, strict=True))
    paths = ["/old/a", "/blog/a", "/help/v1/a", "/shop/a", "/he"]
    assert [released.visit(path)[0] for path in paths] == [404, 404, 302, 307, 308]

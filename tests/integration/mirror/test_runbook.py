"""Follows docs/operating/mirror.md, command by command, through the loss of a site and back."""

import os
import re
import shlex
from string import Template

from click.testing import CliRunner

from sos.cli.commands import sos
from tests.support.cluster.mirrors import listing, two_sites
from tests.support.cluster.operator import error_code, run_json
from tests.support.faults.site_link import SiteLink
from tests.support.manual import ROOT, parse_blocks

PAGE = "docs/operating/mirror.md"
LARGE = os.urandom(1_000_000)


class Operator:
    """Types the commands of a section, and notes the values that its comments name."""

    def __init__(self, **variables):
        self.variables = variables
        sections = (ROOT / PAGE).read_text().split("\n## ")
        blocks = {text.split("\n")[0]: parse_blocks(PAGE, text) for text in sections}
        self.unread = {title: found for title, found in blocks.items() if found}

    def follow(self, title):
        code = "".join(block.commands for block in self.unread.pop(title))
        return "".join(map(self._run, code.replace("\\\n", "").splitlines()))

    def _run(self, line):
        if "$OLD_MIRROR" in line:  # A request that the outage interrupted can leave a second one.
            names = self.variables["OLD_MIRROR"]
            return "".join(self._run(line.replace("$OLD_MIRROR", name)) for name in names)
        words = shlex.split(Template(line).substitute(self.variables), comments=True)
        start = words.index("sos")
        environment = dict(word.split("=", 1) for word in words[:start])
        done = CliRunner().invoke(sos, words[start + 1 :], env=environment)
        assert done.exit_code == 0, (line, done.output, done.exception)
        if line.endswith("OLD_MIRROR"):
            self.variables["OLD_MIRROR"] = re.findall(r"(?m)^mirror-\d+", done.stdout)
        elif names := re.findall(r"[A-Z_]+", line.partition("#")[2]):
            values = re.findall(r"(?:key|the snapshot) (\S+)", done.stdout)
            self.variables.update(zip(names, values, strict=True))
        return done.stdout


def put(s3, key, body=b"x", **options):
    s3.put_object(Bucket="photos", Key=key, Body=body, **options)


def is_read_only(s3):
    return error_code(s3.put_object, Bucket="photos", Key="k", Body=b"") == "AccessDenied"


def retained(node):
    return run_json(node, "snapshot", "list", "photos")["retained_bytes"]


def test_failover_and_the_way_back_keep_every_write(tmp_path):
    with two_sites(tmp_path) as sites, SiteLink([sites.target.nodes[0].s3_port]) as way_back:
        (node_a,), (node_b,) = sites.source.nodes, sites.target.nodes
        a, b = sites.source_s3, sites.target_s3
        operator = Operator(A=node_a.data, B=node_b.data, A_URL=sites.link.url, B_URL=way_back.url)
        a.create_bucket(Bucket="photos")
        a.put_bucket_versioning(Bucket="photos", VersioningConfiguration={"Status": "Enabled"})
        put(a, "large", LARGE)
        put(a, "encrypted", LARGE, ServerSideEncryption="AES256")
        put(a, "doomed")

        assert "3 equal, 0 different" in operator.follow("Set up")
        assert is_read_only(b)
        assert "Status" not in b.get_bucket_versioning(Bucket="photos")

        sites.link.cut()
        put(a, "unmirrored", b"only at A")
        node_a.kill()
        assert "may lack the source's writes of the last" in operator.follow("Fail over")
        assert b.get_bucket_versioning(Bucket="photos")["Status"] == "Enabled"
        put(b, "during-outage")
        b.delete_object(Bucket="photos", Key="doomed")

        sites.source.start()
        sites.link.heal()
        assert re.search(r"deleted .* unmirrored", operator.follow("Bring the first site back"))
        assert listing(a, "photos") == listing(b, "photos")
        assert is_read_only(a)
        assert way_back.received_bytes < len(LARGE) / 10
        alias = f"photos--{operator.variables['SNAPSHOT']}-s3alias"
        put(b, "unmirrored", a.get_object(Bucket=alias, Key="unmirrored")["Body"].read())

        before_bytes = sites.link.received_bytes
        assert "has every write" in operator.follow("Switch back")
        assert sites.link.received_bytes - before_bytes < len(LARGE) / 10
        assert is_read_only(b)
        assert run_json(node_b, "mirror", "list")[0]["bandwidth_bytes_per_s"] == 50 << 20
        at_a, at_b = (run_json(node, "snapshot", "list", "photos") for node in (node_a, node_b))
        assert (at_a["history"], at_b["snapshots"]) == (None, [])
        assert {one["name"].rpartition("-")[0] for one in at_a["snapshots"]} == {"mirror"}
        sites.source.wait(lambda: not retained(node_a), "site A retains nothing")
        put(a, "home")
        assert run_json(node_b, "mirror", "verify", "photos", "--deep")[0]["equal"] == 5
        for s3 in (a, b):
            keys = listing(s3, "photos")
            assert {
                key: s3.get_object(Bucket="photos", Key=key)["Body"].read() for key in keys
            } == {
                "large": LARGE,
                "encrypted": LARGE,
                "during-outage": b"x",
                "unmirrored": b"only at A",
                "home": b"x",
            }
        assert not operator.unread

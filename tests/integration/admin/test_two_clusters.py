"""Runs every command with sources that name two clusters, and compares its report with both.

The clusters have the same root key and the same buckets and users, like an original and its
restored copy. A command that picks the wrong cluster therefore succeeds there. What has happened
is read from the audit logs. The seed selects the sources; `check.py --all` draws other seeds.
"""

import itertools
import json
import random
import secrets
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace

import click
import pytest

from sos.cli.commands import sos
from sos.cli.trace.poller import Poller
from tests.support.cluster import shell
from tests.support.cluster.audited import ADMIN_OPERATIONS
from tests.support.cluster.command_cases import (
    CHANGES,
    JOBS,
    OF_ANY_STORE,
    READS,
    REJECTED,
    SEEDS,
    WITHOUT_CLUSTER,
)
from tests.support.cluster.identity import allow, policy, trust
from tests.support.cluster.nodes import (
    MASTER_KEY,
    ROOT_ACCESS_KEY,
    ROOT_SECRET_KEY,
    Cluster,
    free_ports,
)
from tests.support.cluster.objects import until
from tests.support.cluster.operator import error_code, post, s3_client
from tests.support.oidc.issuer import LoopbackIssuer
from tests.support.seeds import seed_of

CONFLICT = "name different clusters"
WITH_OTHER_STORE = ("backup", "restore", "import", "mirror")
REPLACES_ROOT_KEY = "key rotate-root"  # Later cases could not use the clusters.
ROOT_VARIABLES = {
    "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY,
    "AWS_ACCESS_KEY_ID": ROOT_ACCESS_KEY,
    "AWS_SECRET_ACCESS_KEY": ROOT_SECRET_KEY,
}
# These admin operations are no GET, but write nothing by themselves.
READING_ACTIONS = {
    *("iam.run", "iam.own", "iam.rights", "policy.explain", "issuer.check", "trace"),
    *("bulk.session", "mirror.sync"),
}
EVENTS = ("admin.action", "iam.action", "s3.request.done", "bulk.change")
NAMES = (f"case-{number:04}" for number in itertools.count())
USED_ISSUERS = set()


def resolve(line):
    """Return the words of the command that the real parser finds in a line, and the command."""
    command, path = sos, []
    for word in line.split():
        if not isinstance(command, click.Group):
            break
        command = command.get_command(click.Context(command), word)
        path.append(command.name)
    return " ".join(path), command


def all_commands(group=sos, path=()):
    for name in group.list_commands(click.Context(group)):
        command = group.get_command(click.Context(group), name)
        if isinstance(command, click.Group):
            yield from all_commands(command, (*path, name))
        else:
            yield " ".join((*path, name)), command


def flags_of(command):
    return {parameter.opts[0] for parameter in command.params}


class Site:
    """One cluster, the ways to name it, and the changes that it has logged."""

    def __init__(self, node, profile):
        self.node = node
        admin = f"{node.host}:{node.admin_port}"
        self.sources = {
            **dict.fromkeys(("--admin", "SOS_ADMIN"), admin),
            **dict.fromkeys(("--data", "SOS_DATA"), node.data),
            **dict.fromkeys(
                ("--endpoint", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"), node.endpoint
            ),
            **dict.fromkeys(("--profile", "AWS_PROFILE"), profile),
        }
        self._s3 = s3_client(node)
        self._offset = node.log_path.read_bytes().rfind(b"\n") + 1

    def new_changes(self):
        return list(filter(is_change, self.new_requests()))

    def new_requests(self):
        """Return the requests since the last call. A mark from each process ends the period."""
        mark = secrets.token_hex(8)
        assert error_code(self._s3.list_objects_v2, Bucket=f"s3-{mark}") == "NoSuchBucket"
        post(self.node, "/buckets/private", name=f"admin-{mark}")

        def lines_up_to_marks():
            with self.node.log_path.open("rb") as log:
                log.seek(self._offset)
                text = log.read().rpartition(b"\n")[0]
            return (
                text if all(f"{port}-{mark}".encode() in text for port in ("s3", "admin")) else None
            )

        text = until(lines_up_to_marks, "both marks are logged", 30)
        self._offset += len(text) + 1
        lines = [json.loads(line) for line in text.splitlines() if line.startswith(b"{")]
        return [line for line in lines if line["event"] in EVENTS and mark not in str(line)]


def is_change(line):
    if line["event"] == "s3.request.done":
        return line["method"] not in ("GET", "HEAD")
    if line["event"] == "iam.action":
        return not line["action"].startswith(("Get", "List"))
    if line["event"] == "admin.action":
        is_dry_run = line.get("arguments", {}).get("dry_run")
        return line["action"] in ADMIN_OPERATIONS.keys() - READING_ACTIONS and not is_dry_run
    return line["event"] == "bulk.change"


@contextmanager
def running_world(directory):
    environment = {"SOS_MASTER_KEY": MASTER_KEY}
    with ExitStack() as stack:
        clusters = []
        for name in ("first", "second", "source"):
            (directory / name).mkdir()
            cluster = Cluster(directory / name, count=1, environment=environment)
            clusters.append(stack.enter_context(cluster))
            cluster.start_node(cluster.nodes[0])
        for cluster in clusters:
            cluster.wait_ready()
        first, second, source = (cluster.nodes[0] for cluster in clusters)
        keys = f"aws_access_key_id = {ROOT_ACCESS_KEY}\naws_secret_access_key = {ROOT_SECRET_KEY}\n"
        files = {
            "config": f"[profile first]\nendpoint_url = {first.endpoint}\n{keys}"
            f"[profile second]\nendpoint_url = {second.endpoint}\n{keys}",
            "policy.json": policy(allow("s3:GetObject")),
            "trivial.json": policy(allow("s3:ListBucket")),
            "trust.json": trust({"AWS": "*"}),
            "secret": ROOT_SECRET_KEY,
            "own-secret": secrets.token_hex(20),
            "cluster.key": secrets.token_hex(32),
        }
        for name, text in files.items():
            (directory / name).write_text(text)
        world = SimpleNamespace(
            sites=[Site(first, "first"), Site(second, "second")],
            source=s3_client(source),
            files=directory,
            fields={
                "files": directory,
                "source": source.endpoint,
                "root": ROOT_ACCESS_KEY,
                "closed_port": free_ports(1)[0],
            },
        )
        yield world


@pytest.fixture(scope="module")
def shared_world(tmp_path_factory):
    with running_world(tmp_path_factory.mktemp("clusters")) as world:
        yield world


@pytest.fixture
def case(request, line, tmp_path, monkeypatch):
    def interrupt_after_first_page(poller, _timeout_s):
        take(poller, 60)
        raise KeyboardInterrupt

    take = Poller.take
    monkeypatch.setattr(Poller, "take", interrupt_after_first_page)
    # On a busy machine, a node may need longer than a command waits for a silent endpoint.
    for limit in ("READ_WAIT_S", "CHANGE_WAIT_S"):
        monkeypatch.setattr(f"sos.cli.target.agreement.{limit}", 60)
    with ExitStack() as stack:
        if line == REPLACES_ROOT_KEY:
            world = stack.enter_context(running_world(tmp_path))
        else:
            world = request.getfixturevalue("shared_world")
        fields = world.fields | {"name": next(NAMES)}
        if line.startswith("issuer"):
            issuer = stack.enter_context(LoopbackIssuer(algorithm="ES256"))
            while issuer.url in USED_ISSUERS:  # The kernel gave an earlier case the same port.
                issuer = stack.enter_context(LoopbackIssuer(algorithm="ES256"))
            USED_ISSUERS.add(issuer.url)
            (world.files / "keys.json").write_bytes(issuer.respond("/openid/v1/jwks")[2])
            fields["issuer"] = issuer.url
        yield Case(line, world, fields)


class Case:
    """One line. ``meant`` is the cluster that the flags name when they are to win."""

    def __init__(self, line, world, fields):
        self.random = random.Random(f"{seed_of(0)} {line}")
        self.meant, self.other = self.random.sample(world.sites, 2)
        self.name = fields["name"]
        self._line = line
        self._world = world
        self._fields = fields
        self._has_other_store = line.startswith(WITH_OTHER_STORE)
        uses_s3 = "--endpoint" in flags_of(resolve(line)[1]) and not self._has_other_store
        self._uses_s3 = uses_s3 and (not line.startswith("task") or "--bucket" in line)

    def seed(self, *sites):
        if self._has_other_store:
            for bucket in (self.name, f"{self.name}-new"):
                self._world.source.create_bucket(Bucket=bucket)
        seeds = [seed for start in SEEDS if self._line.startswith(start) for seed in SEEDS[start]]
        if self._line.startswith("restore"):
            backup = "backup create {files}/{name}-backup --no-encryption"
            self._must(["bucket create {name}-saved", backup], self.meant)
        if self._line.startswith("cluster rotate-key"):
            status = self.meant.node.status
            until(lambda: status()["node_tls"]["state"] == "required", "TLS is required", 90)
        for site in sites:
            self._must(seeds, site)
        for site in self._world.sites:
            site.new_changes()

    def conflicts(self):
        """Return the profile against the directory where that applies, and a random conflict."""
        variables = ["SOS_ADMIN", "SOS_DATA"]
        flags = ["--admin", "--data"]
        if not self._has_other_store:
            variables += ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_PROFILE"]
        if not self._line.startswith(WITH_OTHER_STORE[:3]):
            flags.append("--profile")
        if self._uses_s3:
            flags.append("--endpoint")
        pairs = [] if self._has_other_store else [("SOS_DATA", "AWS_PROFILE")]
        # A restore never takes its target from SOS_DATA, which leaves it only one variable.
        kinds = [flags] if self._line.startswith("restore") else [variables, flags]
        pairs.append(self.random.sample(self.random.choice(kinds), 2))
        return [{first: self.meant, second: self.other} for first, second in pairs]

    def overriding_flags(self):
        """Return flags that name the meant cluster, and all variables naming the other one."""
        choices = [["--admin"], ["--data"], ["--admin", "--data"]]
        if self._uses_s3:
            choices += [["--endpoint"], ["--profile"], ["--endpoint", "--admin"]]
        elif not self._has_other_store:
            choices += [["--profile", "--admin"], ["--profile", "--data"]]
        variables = [source for source in self.other.sources if not source.startswith("--")]
        flags = self.random.choice(choices)
        return dict.fromkeys(variables, self.other) | dict.fromkeys(flags, self.meant)

    def run(self, sources, line=None, **more):
        """The default address is that of the other cluster."""
        words = (line or self._line).format(**self._fields)
        variables = ROOT_VARIABLES | {"AWS_CONFIG_FILE": self._world.files / "config"} | more
        for source, site in sources.items():
            if source.startswith("--"):
                words += f" {source} {site.sources[source]}"
            else:
                variables[source] = site.sources[source]
        return shell.run(words, default_port=self.other.node.admin_port, **variables)

    def _must(self, lines, site):
        for line in lines:
            done = self.run({"--data": site}, line)
            assert done.code == 0, (line, done.err)


def test_every_command_is_classified():
    with_cluster = {resolve(line)[0] for line in READS + CHANGES}
    commands = dict(all_commands())
    assert commands.keys() == with_cluster | JOBS | OF_ANY_STORE | WITHOUT_CLUSTER
    with_profile = {name for name, command in commands.items() if "--profile" in flags_of(command)}
    assert with_profile == with_cluster | JOBS | OF_ANY_STORE


def test_every_dry_run_is_a_read():
    dry_runs = {name for name, command in all_commands() if "--dry-run" in flags_of(command)}
    tested = {resolve(line)[0] for line in READS if "--dry-run" in line}
    assert dry_runs - OF_ANY_STORE - WITHOUT_CLUSTER == tested


@pytest.mark.parametrize("line", CHANGES)
def test_change_is_refused_until_flags_choose_a_cluster(line, case):
    case.seed(case.meant, case.other)

    reports = {tuple(sources): case.run(sources) for sources in case.conflicts()}
    assert (case.meant.new_changes(), case.other.new_changes()) == ([], []), reports
    for sources, done in reports.items():
        assert (done.code, done.out) == (2, ""), (sources, done)
        assert f"{CONFLICT}, so nothing was changed" in done.err, sources
        # Without a source for the admin port, the default address is one side of the conflict.
        origins = [source.replace("AWS_PROFILE", "AWS profile") for source in sources]
        assert sum(origin in done.err for origin in (*origins, "default address")) >= 2, done.err

    sources = case.overriding_flags()
    done = case.run(sources)
    assert case.other.new_requests() == [], list(sources)
    assert CONFLICT not in done.err
    assert (done.code != 0) == line.startswith(REJECTED), done
    if done.code == 0 and line != REPLACES_ROOT_KEY:  # The marks need the root key.
        assert case.meant.new_changes(), "the command reported a change that is not in the log"


@pytest.mark.parametrize("line", ["bucket delete {name} --yes", "snapshot create {name} new"])
def test_profile_whose_endpoint_is_ignored_changes_no_other_cluster(line, case):
    case.seed(case.meant, case.other)

    for variable in ({}, {"SOS_DATA": case.other}, {"SOS_ADMIN": case.other}):
        sources = variable | {"--profile": case.meant}
        done = case.run(sources, AWS_IGNORE_CONFIGURED_ENDPOINT_URLS="true")
        assert (done.code, case.other.new_changes()) == (2, []), (list(sources), done)
    assert case.meant.new_changes() == []


@pytest.mark.parametrize("line", READS)
def test_read_warns_until_flags_choose_a_cluster(line, case):
    case.seed(case.meant)  # Only this cluster knows the name.

    for sources in case.conflicts():
        done = case.run(sources)
        warnings = [text for text in done.err.splitlines() if CONFLICT in text]
        assert len(warnings) == 1, (list(sources), done)
        assert warnings[0].startswith("sos: warning: ")
    assert case.other.new_changes() == []

    plain = case.run({"--data": case.meant})
    done = case.run(case.overriding_flags())
    assert CONFLICT not in done.err
    assert (done.code, case.name in done.out) == (plain.code, case.name in plain.out), done
    assert plain.code in (0, 130) or line.startswith((*REJECTED, "doctor")), plain
    assert (case.meant.new_changes(), case.other.new_requests()) == ([], [])

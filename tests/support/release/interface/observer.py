"""Runs commands and sends requests for a scenario, and records the facts of their results."""

import json
import os
import pkgutil
import re
from contextlib import contextmanager
from functools import cached_property

from sos import cli
from tests.support.cluster.fork_server import ForkServer
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.operator import s3_client
from tests.support.release.interface.admin_port import request, signed_request
from tests.support.release.interface.facts import shape

WAIT_S = 120
BLOB = bytes(range(256)) * 160  # too large to be stored in the catalog
# These have samples only while replicas or a catalog are being copied.
_TRANSIENT_METRICS = re.compile(r"sos_move_\w+|sos_member_(\w+_left|eta_seconds)")


def command_server():
    """Start a fork server that has loaded every command."""
    modules = [module.name for module in pkgutil.walk_packages(cli.__path__, "sos.cli.")]
    return ForkServer(["sos.admin.http_client", *modules])


def json_lines(text):
    """Return the complete lines of ``text`` that are JSON objects."""
    return [json.loads(line) for line in text.split("\n")[:-1] if line.startswith("{")]


def _environment(variables):
    inherited = {
        name: text
        for name, text in os.environ.items()
        if not re.match(r"SOS_|AWS_|MINIO_|\w+_PROXY$", name.upper())
    }
    return inherited | {
        "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY,
        "AWS_ACCESS_KEY_ID": ROOT_ACCESS_KEY,
        "AWS_SECRET_ACCESS_KEY": ROOT_SECRET_KEY,
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        **variables,
    }


class Observer:
    """Collects ``facts``. A fact names the ``command`` and the ``case``, but not the arguments."""

    def __init__(self, commands, directory):
        self._commands = commands
        self.directory = directory
        self.facts = set()

    def file(self, name, text):
        path = self.directory / name
        path.write_text(text)
        return path

    def record(self, source, document):
        self.facts.update(shape(source, document))
        return document

    def record_reply(self, route, case, reply):
        """Record the status, the headers and the JSON of a reply, and return the JSON."""
        content_type = reply.headers["Content-Type"]
        retry = ", Retry-After" if reply.headers["Retry-After"] else ""
        self.facts.add(f"route {route} ({case}) -> {reply.status} {content_type}{retry}")
        if not reply.body or content_type.startswith("text/"):
            return None
        source = route if reply.status == 200 else f"error {reply.status}"
        return self.record(source, json.loads(reply.body))

    def run_unrecorded(self, command, *arguments, **variables):
        words = [*command.split(), *map(str, arguments)]
        return self._commands.run(*words, timeout_s=WAIT_S, variables=_environment(variables))

    def run(self, command, *arguments, case="healthy", code=0, **variables):
        """Run a command that must exit with ``code``, and return its output."""
        done = self.run_unrecorded(command, *arguments, **variables)
        assert done.returncode == code, f"the exit code must be {code}: {done}"
        self.facts.add(f"exit sos {command} ({case}) -> {done.returncode}")
        return done.stdout

    def json(self, command, *arguments, **options):
        """Run a command with --json, and return its document."""
        output = self.run(f"{command} --json", *arguments, **options)
        return self.record(f"sos {command} --json", json.loads(output))

    @contextmanager
    def running(self, command, *arguments, **variables):
        """Run a command during the block, and yield the file with its output."""
        words = [*command.split(), *map(str, arguments)]
        output = self.file(f"{words[0]}.log", "")
        process = self._commands.start(words, _environment(variables), output)
        try:
            yield output
        finally:
            process.terminate()
            try:
                self.facts.add(f"exit sos {command} (SIGTERM) -> {process.wait(WAIT_S)}")
            finally:
                process.kill()

    @contextmanager
    def single_node(self, name, *flags):
        """Start a cluster of one node, and yield its ``Operator``."""
        with Cluster(self.directory / name, count=1, flags=[*map(str, flags)]) as cluster:
            cluster.start(ready_s=WAIT_S)
            yield Operator(self, cluster, cluster.nodes[0])


class Operator:
    """Uses one node with the root key, and reports to an ``Observer``."""

    def __init__(self, observer, cluster, node):
        self.observer, self.cluster, self.node = observer, cluster, node
        self.admin_flag = f"--admin={node.host}:{node.admin_port}"

    @cached_property
    def s3(self):
        return s3_client(self.node)

    def run(self, command, *arguments, **options):
        return self.observer.run(command, *arguments, self.admin_flag, **options)

    def json(self, command, *arguments, **options):
        return self.observer.json(command, *arguments, self.admin_flag, **options)

    def get(self, *paths, case):
        """Send unsigned requests."""
        for path in paths:
            self.observer.record_reply(f"GET {path}", case, request(self.node, f"GET {path}"))

    def call(self, route, **body):
        """Send a signed request that must succeed, and return its document."""
        reply = signed_request(self.node, route, body)
        assert reply.status == 200, (route, body, reply)
        return self.observer.record_reply(route, "signed", reply)

    def wait(self, condition, what):
        return self.cluster.wait(condition, what, deadline_s=WAIT_S)

    def run_until_success(self, command, *arguments):
        """Repeat a command that reports a problem until the cluster has settled."""
        words = (command, *arguments, self.admin_flag)
        self.wait(lambda: self.observer.run_unrecorded(*words).returncode == 0, f"{command} passes")
        self.observer.facts.add(f"exit sos {command} (healthy) -> 0")

    def call_until(self, route, condition, **body):
        """Repeat a signed request, and record only the reply that meets ``condition``."""

        def attempt():
            reply = signed_request(self.node, route, body)
            assert reply.status in (200, 503), (route, body, reply)
            return reply.status == 200 and condition(json.loads(reply.body)) and reply

        reply = self.wait(attempt, f"{route} gives the expected reply")
        return self.observer.record_reply(route, "signed", reply)

    def wait_status(self, condition, what):
        """Return the first status that meets ``condition``."""
        return self.wait(lambda: (now := self.node.status()) and condition(now) and now, what)

    def status_field(self, name, condition=bool):
        """Record one field of the status, from route and command, once it meets ``condition``."""
        what = f"{name} in the status is as expected"

        def printed():
            status = json.loads(self.run("status --json"))
            return condition(status[name]) and status

        served = self.wait_status(lambda status: condition(status[name]), what)
        self.observer.record("GET /status", {name: served[name]})
        self.observer.record("sos status --json", {name: self.wait(printed, what)[name]})

    def metrics(self, prefix, *awaited):
        """Record the metrics with ``prefix``, once each ``awaited`` suffix has a sample."""

        def scrape():
            text = request(self.node, "GET /metrics").body.decode()
            return all(f"\n{prefix}{suffix}{{" in text for suffix in awaited) and text

        text = self.wait(scrape, f"the metrics {prefix}{awaited} have samples")
        for name, kind in re.findall(rf"^# TYPE ({prefix}\w*) (\S+)", text, re.MULTILINE):
            self.observer.facts.add(f"metric {name} is a {kind}")
        for name, labels in re.findall(rf"^({prefix}\w*)\{{(.*)\}} ", text, re.MULTILINE):
            if not _TRANSIENT_METRICS.fullmatch(name):
                names = sorted(re.findall(r'(\w+)="[^"]*"', labels))
                self.observer.facts.add(f"metric {name} has labels {','.join(names)}")

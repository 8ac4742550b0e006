"""Observes the interface of a source tree from outside, as one fact per line.

After a release, add its facts to the pinned file:

    python -m tests.support.release.interface

The command only adds lines, so earlier releases stay pinned. With the path of another source tree
as its argument, it changes nothing and prints the facts of that tree that are not pinned.
"""

import hashlib
import hmac
import http.client
import json
import re
import subprocess
import sys
import tempfile
import tomllib
from contextlib import closing
from pathlib import Path

from tests.support.cluster.nodes import (
    CLUSTER_KEY,
    REPOSITORY,
    ROOT_ACCESS_KEY,
    ROOT_SECRET_KEY,
    Cluster,
)
from tests.support.release.features import BLOB, Clients, answer, content, run_sos

PINNED = Path(__file__).with_suffix(".txt")
HEADER = """\
# The released interface of SOS (0.2.0 to 0.5.0), one fact per line. Never remove a line.
# Written by `python -m tests.support.release.interface`.
# A JSON path without a type was seen only as null: the key must be present.
"""
# Flag, variable, TOML key, and a value other than the default.
SETTINGS = (
    ("--data", "SOS_DATA", "node.data", "{directory}/data"),
    ("--name", "SOS_NAME", "node.name", "n7"),
    ("--seeds", "SOS_SEEDS", "node.seeds", "n7=127.0.0.1:7001"),
    ("--join", "SOS_JOIN", "node.join", "127.0.0.1:7011"),
    ("--listen", "SOS_LISTEN", "node.listen", "127.0.0.1:7003"),
    ("--blob-listen", "SOS_BLOB_LISTEN", "node.blob_listen", "127.0.0.1:7005"),
    ("--gateways", "SOS_GATEWAYS", "node.gateways", 5),
    ("--memory-bytes", "SOS_MEMORY_BYTES", "node.memory_bytes", 3_000_000_000),
    ("--scrub-bytes-s", "SOS_SCRUB_BYTES_S", "node.scrub_bytes_s", 5_000_000),
    ("--s3", "SOS_S3", "s3.listen", "127.0.0.1:7007"),
    ("--region", "SOS_REGION", "s3.region", "eu-west-1"),
    ("--s3-any-region", "SOS_S3_ANY_REGION", "s3.any_region", False),
    ("--s3-domain", "SOS_S3_DOMAIN", "s3.domain", "s3.example.com"),
    ("--s3-compat", "SOS_S3_COMPAT", "s3.compat", "minio"),
    ("--s3-superset", "SOS_S3_SUPERSET", "s3.superset", True),
    ("--s3-new-bucket-acl", "SOS_S3_NEW_BUCKET_ACL", "s3.new_bucket_acl", "open"),
    ("--s3-sigv2", "SOS_S3_SIGV2", "s3.sigv2", False),
    ("--trusted-proxies", "SOS_TRUSTED_PROXIES", "s3.trusted_proxies", "10.0.0.0/8"),
    ("--s3-tls-cert", "SOS_S3_TLS_CERT", "s3.tls_cert", "{directory}/cert.pem"),
    ("--s3-tls-key", "SOS_S3_TLS_KEY", "s3.tls_key", "{directory}/key.pem"),
    ("--admin", "SOS_ADMIN", "admin.listen", "127.0.0.1:7009"),
    (None, "SOS_ROOT_ACCESS_KEY", "secrets.root_access_key", ROOT_ACCESS_KEY),
    (None, "SOS_ROOT_SECRET_KEY", "secrets.root_secret_key", ROOT_SECRET_KEY),
    (None, "SOS_CLUSTER_KEY", "secrets.cluster_key", CLUSTER_KEY),
    ("--cluster-key-file", "SOS_CLUSTER_KEY_FILE", "secrets.cluster_key_file", "{directory}/key"),
    ("--membership-admit", "SOS_MEMBERSHIP_ADMIT", "membership.admit", "manual"),
    ("--log-level", "SOS_LOG_LEVEL", "log.level", "debug"),
)
# Each round leaves out settings that exclude others, or that change the defaults of others.
LEFT_OUT_BY_ROUND = (
    {"node.join", "secrets.cluster_key_file", "membership.admit", "s3.region", "s3.compat"},
    {"node.seeds", "secrets.cluster_key", "s3.any_region", "s3.superset", "s3.new_bucket_acl"},
)
MACHINE_DEFAULTS = ("node.data", "node.gateways", "node.memory_bytes")
OPEN_PATHS = ("/healthz", "/readyz", "/status", "/metrics", "/scrub", "/challenge", "/unknown")
SIGNED_ROUTES = (
    ("GET", "/accounts", {}),
    ("POST", "/accounts", {"name": "signed"}),
    ("GET", "/keys", {}),
    ("POST", "/keys", {}),
    ("POST", "/keys", {"unknown": 1}),
    ("POST", "/keys/rotate", {"access_key": "UNKNOWN"}),
    ("POST", "/keys/revoke", {"access_key": "UNKNOWN"}),
    ("POST", "/keys/rotate-root", {"unknown": 1}),
    ("DELETE", "/keys", {}),
    ("GET", "/damaged", {}),
    ("POST", "/scrub", {}),
    ("POST", "/member", {}),
    ("POST", "/member", {"action": "remove", "name": "unknown"}),
)
JSON_TYPES = {
    dict: "object",
    list: "array",
    str: "string",
    bool: "boolean",
    int: "integer",
    float: "number",
}


def pinned():
    return {line for line in PINNED.read_text().splitlines() if line and line[0] != "#"}


def with_implied(facts):
    """Add the weaker facts: a key with a type is present, and an integer is a number.

    A command also still works without an optional last argument, and with a repeatable one once.
    """
    commands = {fact.removesuffix("...") for fact in facts if fact.startswith("command ")}
    commands |= {re.sub(r" \[[A-Z_]+\]$", "", fact) for fact in commands}
    typed = [fact.rpartition(": ") for fact in facts if fact.startswith("json ")]
    numbers = {f"{path}: number" for path, _, kind in typed if kind == "integer"}
    return facts | commands | numbers | {path for path, _, _ in typed if path}


def shape(source, value, path="$"):
    yield f"json {source} {path}" + ("" if value is None else f": {JSON_TYPES[type(value)]}")
    if isinstance(value, dict):
        for key, item in value.items():
            yield from shape(source, item, f"{path}.{key}")
    elif isinstance(value, list):
        for item in value:
            yield from shape(source, item, f"{path}[]")


def command_facts(tree, _directory, words=()):
    """Commands, arguments and flags, as `--help` shows them."""
    text = run_sos(tree, *words, "--help").stdout
    name = " ".join(("sos", *words))
    usage = text.partition("\n\n")[0].partition("[OPTIONS]")[2].split()
    yield " ".join(("command", name, *usage))
    options, *sections = re.split(r"\n\w.*:\n", text.partition("\nOptions:\n")[2])
    for flags, value in re.findall(r"^  (-[\w-]+(?:, -[\w-]+)*)( \S+)?", options, re.MULTILINE):
        for flag in flags.split(", "):
            if flag not in ("-h", "--help") or not words:
                yield f"flag {name} {flag}{' VALUE' if value else ''}"
            if value.startswith(" ["):
                yield from (f"flag {name} {flag} {choice}" for choice in value[2:-1].split("|"))
    for command in re.findall(r"^  ([a-z][\w-]*)", "".join(sections), re.MULTILINE):
        yield from command_facts(tree, _directory, (*words, command))


def effective_settings(tree, *flags, variables=None):
    done = run_sos(tree, "config", "check", *flags, variables=variables)
    assert done.returncode == 0, done.stderr
    tables = tomllib.loads(done.stdout)
    found = {f"{table}.{key}": value for table in tables for key, value in tables[table].items()}
    secrets = re.findall(r"^# (\w+): (set|not set)", done.stdout, re.MULTILINE)
    return found | {f"secrets.{name}": state for name, state in secrets}


def setting_facts(tree, directory):
    """The defaults, and each name of a setting that is seen to take effect."""
    for key, value in effective_settings(tree, "--data", directory / "data", "--name=n1").items():
        shown = JSON_TYPES[type(value)] if key in MACHINE_DEFAULTS else json.dumps(value)
        yield f"default {key} = {shown}"

    (directory / "key").write_text(CLUSTER_KEY)
    certificate = "req -x509 -newkey ed25519 -nodes -subj /CN=test -keyout key.pem -out cert.pem"
    openssl = ["openssl", *certificate.split()]
    subprocess.run(openssl, cwd=directory, check=True, capture_output=True)
    known_flags = {None, *run_sos(tree, "config", "check", "--help").stdout.split()}
    file = directory / "sos.toml"
    for left_out in LEFT_OUT_BY_ROUND:
        rows = [
            (flag, variable, key, json.dumps(value).replace("{directory}", str(directory)))
            for flag, variable, key, value in SETTINGS
            if flag in known_flags and key not in left_out
        ]
        file.write_text("".join(f"{key} = {text}\n" for _, _, key, text in rows))
        flags = [word for flag, _, _, text in rows if flag for word in (flag, text.strip('"'))]
        variables = {variable: text.strip('"') for _, variable, _, text in rows}
        secrets = {variable: variables[variable] for flag, variable, _, _ in rows if not flag}
        by_flag = effective_settings(tree, *flags, variables=secrets)
        by_variable = effective_settings(tree, variables=variables)
        by_file = effective_settings(tree, "--config", file)
        for flag, variable, key, text in rows:
            shown = key.removesuffix("_file")
            expected = "set" if key.startswith("secrets.") else json.loads(text)
            for name, found in ((flag, by_flag), (variable, by_variable), ("TOML", by_file)):
                if name and found.get(shown) in (expected, [expected]):
                    yield f"setting {key} from {name}"
    if effective_settings(tree, variables={"SOS_CONFIG": str(file)}) == by_file:
        yield "setting file from SOS_CONFIG"


def source_facts(tree, _directory):
    """Log events and exit codes, from the source text: most of them need a fault to be seen."""
    for file in (tree / "sos").rglob("*.py"):
        text = file.read_text()
        events = re.findall(r'\.(?:debug|info|warning|error)\(\s*f?"([^" ]+\.[^" ]+)"', text)
        for assignment in re.findall(r"(?:\bevent = |\bfailure_event=).*", text):
            events += re.findall(r'"(\w+\.[\w.]+)"', assignment)
        yield from (f"event {re.sub(r'{.*}', '*', event)}" for event in events)
        codes = re.findall(r"^\s*EXIT_\w+(?:: \S+)? = (\d+)", text, re.MULTILINE)
        yield from (f"exit code {code} is defined" for code in codes)


def request(node, method, path, body=b"", headers=None):
    with closing(http.client.HTTPConnection(node.host, node.admin_port, timeout=30)) as connection:
        connection.request(method, path, body or None, headers or {})
        response = connection.getresponse()
        return response, response.read()


def signed_request(node, method, path, body, secret):
    challenge = json.loads(request(node, "GET", "/challenge")[1])["challenge"]
    nonce = "0" * 32
    lines = (
        "sos-admin-2 request",
        challenge,
        nonce,
        method,
        path,
        hashlib.sha256(body).hexdigest(),
    )
    signature = hmac.digest(secret.encode(), "\n".join(lines).encode(), "sha256").hex()
    headers = {"x-sos-challenge": challenge, "x-sos-nonce": nonce, "x-sos-signature": signature}
    return request(node, method, path, body, headers)


def response_facts(route, case, response, body):
    content_type = response.getheader("Content-Type")
    retry = ", Retry-After" if response.getheader("Retry-After") else ""
    yield f"route {route} ({case}) -> {response.status} {content_type}{retry}"
    if body and content_type == "application/json":
        source = route if response.status == 200 else f"error {response.status}"
        yield from shape(source, json.loads(body))


def route_facts(node):
    for path in OPEN_PATHS:
        for method in ("GET", "HEAD", "POST", "DELETE"):
            yield from response_facts(f"{method} {path}", "unsigned", *request(node, method, path))
    for method, path, document in SIGNED_ROUTES:
        route, body = f"{method} {path}", json.dumps(document)
        yield from response_facts(route, "unsigned", *request(node, method, path))
        for case, secret in (("wrong secret", "wrong"), (f"signed {body}", ROOT_SECRET_KEY)):
            answered = signed_request(node, method, path, body.encode(), secret)
            yield from response_facts(route, case, *answered)


def metric_facts(node):
    text = node.admin("/metrics")[1]
    for name, kind in re.findall(r"^# TYPE (\S+) (\S+)", text, re.MULTILINE):
        yield f"metric {name} is a {kind}"
    for name, labels in re.findall(r"^(\w+)\{(.*)\} ", text, re.MULTILINE):
        names = sorted(re.findall(r'(\w+)="[^"]*"', labels))
        yield f"metric {name} has labels {','.join(names)}"


def cluster_facts(tree, directory):
    """Routes, metrics, JSON output and exit codes, from formation to the loss of the majority."""
    facts = set()
    with Cluster(directory) as cluster, closing(Clients()) as clients:

        def run(command, case, *arguments, at=None, secret=ROOT_SECRET_KEY):
            address = ("--admin", f"{at.host}:{at.admin_port}") if at else ()
            variables = {"SOS_ROOT_SECRET_KEY": secret}
            done = run_sos(tree, *command.split(), *arguments, *address, variables=variables)
            facts.add(f"exit sos {command} ({case}) -> {done.returncode}")
            if "--json" not in command or not done.stdout:
                return None
            document = json.loads(done.stdout)
            facts.update(shape(f"sos {command}", document))
            return document

        def get(node, case, *paths):
            for path in paths:
                facts.update(response_facts(f"GET {path}", case, *request(node, "GET", path)))

        for node in cluster.nodes:
            node.program = tree
        first = cluster.nodes[0]
        run("status", "no node", at=first)
        run("doctor", "no node", at=first)
        run("unknown", "no such command")
        run("status --unknown", "no such flag")
        run("serve", "no settings")
        run("config check", "no settings")
        run("verify", "no data directory", directory / "missing")

        cluster.start_node(first)
        cluster.wait(first.status, "the first node answers")
        get(first, "not formed", "/healthz", "/readyz", "/status", "/keys")
        run("doctor --json", "not formed", at=first)
        for node in cluster.nodes[1:]:
            cluster.start_node(node)
        cluster.wait_ready()
        leader = cluster.leader()
        follower, last = (node for node in cluster.nodes if node is not leader)
        s3 = clients.of(leader)
        s3.create_bucket(Bucket="pinned")
        s3.put_object(Bucket="pinned", Key="blob", Body=content("blob", BLOB))
        answer(s3.get_object, Bucket="pinned", Key="missing")
        cluster.wait_in_sync()

        run("account create --json", "healthy", "team", at=leader)
        limits = ("--account=team", "--name=ci", "--bucket=pinned", "--prefix=a", "--read-only")
        key = run("key create --json", "healthy", *limits, at=leader)["access_key"]
        run("key rotate --json", "healthy", key, at=leader)
        run("key revoke", "healthy", key, at=leader)
        run("key revoke", "unknown key", "UNKNOWN", at=leader)
        run("key list", "wrong secret", at=leader, secret="wrong-secret")
        run("scrub --now --json", "healthy", at=leader)
        for command in ("status", "scrub", "key list", "account list", "member list"):
            run(f"{command} --json", "healthy", at=leader)
        run("member remove", "unknown member", "unknown", at=leader)
        run("verify", "running node", leader.data)
        get(follower, "follower", "/readyz", "/status", "/scrub")
        facts.update(metric_facts(leader), route_facts(leader))
        report = directory / "report.json"
        keys = ("--access-key", ROOT_ACCESS_KEY, "--secret-key", ROOT_SECRET_KEY)
        load = ("--minutes=0.05", "--clients=2", "--rate=30", "--json", report)
        run_sos(tree, "prove", leader.endpoint, *keys, *load)
        proved = json.loads(report.read_text())
        # Deeper keys depend on which requests the short run happened to make.
        facts.update(fact for fact in shape("sos prove", proved) if fact.count(".") <= 2)

        facts.add(f"exit sos serve (SIGTERM) -> {cluster.stop_node(last)}")
        cluster.wait(
            lambda: not all(row["reachable"] for row in leader.status()["members"]),
            "the leader reports the stopped member",
        )
        run("status --json", "a member is down", at=leader)
        run("doctor --json", "a member is down", at=leader)
        run("verify --json", "intact", last.data)
        (last.data / "identity").write_text("damaged")
        run("verify --json", "damaged", last.data)
        run("key rotate-root --json", "a member is down", at=leader)
        cluster.stop_node(follower)
        cluster.wait(lambda: not leader.is_ready(), "the last node is not ready")
        get(leader, "no majority", "/healthz", "/readyz")

        for line in leader.log_path.read_text().splitlines():
            record = json.loads(line) if line.startswith("{") else {}
            if record.get("event") in ("s3.request.done", "admin.action", "admin.refused"):
                facts.add(f"event {record['event']}")
                fields = shape(f"log {record['event']}", record)
                facts.update(fact for fact in fields if fact.partition("$")[2].count(".") <= 1)
    return facts


OBSERVERS = (command_facts, setting_facts, source_facts, cluster_facts)


def observe(tree, directory):
    return {fact for observer in OBSERVERS for fact in observer(tree, directory)}


def main(arguments):
    tree = Path(arguments[0]).resolve() if arguments else REPOSITORY
    with tempfile.TemporaryDirectory() as directory:
        facts = observe(tree, Path(directory))
    if arguments:
        sys.stdout.writelines(f"{fact}\n" for fact in sorted(facts - with_implied(pinned())))
        return
    facts |= pinned()
    facts -= {fact.rpartition(": ")[0] for fact in facts if fact.startswith("json ")}
    PINNED.write_text(HEADER + "".join(f"{fact}\n" for fact in sorted(facts)))


if __name__ == "__main__":
    main(sys.argv[1:])

"""The admin port with HTTPS and ``--admin-auth all``, and the commands that use it."""

import json
import os
import shutil
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import click
import pytest
from click.testing import CliRunner

from sos.admin.fallback_server import FallbackServer, waiting_for_space
from sos.base.errors import ConfigProblems, SosError
from sos.cli.commands import sos
from sos.config.loader import load
from sos.net.tls import tls_context
from tests.support.cluster.admin_https import DOMAIN, TOKEN, https_node
from tests.support.cluster.identity import allow, policy
from tests.support.cluster.nodes import CLUSTER_KEY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import until
from tests.support.cluster.operator import s3_client
from tests.support.cluster.tracing import tracing
from tests.support.s3.tls import make_certificate

STATE_PATHS = ("/status", "/metrics", "/scrub")


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    with https_node(tmp_path_factory.mktemp("https")) as node:
        yield node


@pytest.fixture(scope="module")
def plain(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("plain"), count=1) as cluster:
        cluster.start()
        yield cluster.nodes[0]


def run(*words, **environment):
    """Return the exit code and all output. The command sees no other SOS_* variable."""
    cleared = {name: None for name in os.environ if name.startswith("SOS_")}
    done = CliRunner().invoke(sos, list(map(str, words)), env=cleared | environment)
    assert isinstance(done.exception, SystemExit | SosError | None), done.exc_info
    return done.exit_code, f"{done.output}{done.exception or ''}"


def status(served, *words, **environment):
    return run("status", "--admin", served.url, "--admin-ca", served.ca, *words, **environment)


def admin_commands(group=sos, prefix=""):
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if isinstance(command, click.Group):
            yield from admin_commands(command, f"{prefix}{name} ")
        elif any("--admin-ca" in parameter.opts for parameter in command.params):
            yield prefix + name
        else:
            has_admin = any("--admin" in parameter.opts for parameter in command.params)
            assert not has_admin or prefix + name in ("serve", "config check", "rejoin")


def test_every_admin_command_works_over_https(plain, tmp_path):
    body = os.urandom(5 * 1024 * 1024)
    source = s3_client(plain)
    source.create_bucket(Bucket="photos")
    source.put_object(Bucket="photos", Key="large", Body=body)
    # Each row has a command, its arguments, and the node's reason if the node must refuse it.
    table = [
        ("status", "", ""),
        ("doctor", "", ""),
        ("import", f"--from {plain.endpoint}", ""),
        ("backup create", f"{tmp_path}/backups", ""),
        ("restore", f"{tmp_path}/backups --bucket photos --into restored", ""),
        ("scrub", "", ""),
        ("scrub", "--now", ""),
        ("compact", "", ""),
        ("disk add", f"{tmp_path}/disk", ""),
        ("disk list", "", ""),
        ("disk remove", f"{tmp_path}/disk", "in use"),
        ("disk drain", f"{tmp_path}/disk", ""),
        ("disk retire", f"{tmp_path}/disk", "reports no drives"),
        ("account create", "team", ""),
        ("account list", "", ""),
        ("bucket create", "site", ""),
        ("bucket list", "", ""),
        ("bucket show", "site", ""),
        ("bucket public", "site", ""),
        ("bucket private", "site", ""),
        ("bucket allow-namesakes", "site", ""),
        ("bucket erasure", "site disable", ""),
        ("bucket quota", "site --objects 5", ""),
        ("bucket changes enable", "site --keep 1h", ""),
        ("bucket changes show", "site", ""),
        ("watch", "site --no-follow", ""),
        ("bucket changes disable", "site", ""),
        ("bucket versioning enable", "site", ""),
        ("bucket versioning show", "site", ""),
        ("bucket versioning disable", "site", ""),
        ("bucket drop-leading-slash enable", "site", ""),
        ("bucket drop-leading-slash show", "site", ""),
        ("bucket drop-leading-slash disable", "site", ""),
        ("bucket expiry set", "site --objects 1d", ""),
        ("bucket expiry show", "site", ""),
        ("bucket expiry delete", "site sos-expiry", ""),
        ("bucket website", "site --index index.html", ""),
        ("bucket delete", "site", ""),
        ("snapshot create", "restored one", ""),
        ("snapshot list", "restored", ""),
        ("snapshot find", "restored large", ""),
        ("snapshot diff", "restored one", ""),
        ("snapshot rollback", "restored one --yes", ""),
        ("snapshot delete", "restored one", ""),
        ("snapshot schedule", "restored", ""),
        ("bucket history", "restored", ""),
        ("bucket fork", "restored forked", ""),
        ("task list", "", ""),
        ("task cancel", "999999 --bucket restored", "NoSuchTask"),
        ("lifecycle pause", "", ""),
        ("lifecycle show", "", ""),
        ("lifecycle resume", "", ""),
        ("key create", f"--access-key application --secret-key-file {tmp_path}/token", ""),
        ("key list", "", ""),
        ("key limit", "application --bucket photos", ""),
        ("key rotate", "application", ""),
        ("key delete", "application", ""),
        ("user create", "alice", ""),
        ("group list", "", ""),
        ("role list", "", ""),
        ("policy list", "", ""),
        ("issuer list", "", ""),
        ("member may-stop", "n1", "n1"),
        ("member list", "", ""),
        ("member add", "n1={node} --wait 1", ""),
        ("member promote", "n1", ""),
        ("member demote", "n1", "n1"),
        ("member remove", "n1", "n1"),
        ("member replace", "n7 n8=127.0.0.1:1 --wait 1", "n7"),
        ("member move", "n7 127.0.0.1:1", "n7"),
        ("encryption enable", "", ""),
        ("encryption show", "", ""),
        ("encryption disable", "", ""),
        ("webhook create", "hook http://127.0.0.1:9/", ""),
        ("webhook list", "", ""),
        ("webhook delete", "hook", ""),
        ("mirror create", f"photos --adopt --from {plain.endpoint}", ""),
        ("mirror set", "photos --bandwidth 1GiB", ""),
        ("mirror list", "", ""),
        ("mirror pause", "photos", ""),
        ("mirror resume", "photos", ""),
        ("mirror wait", "photos", ""),
        ("mirror verify", "photos", ""),
        ("mirror promote", "photos --yes", ""),
        ("mirror delete", "photos --yes", "no mirror"),
        ("master-key show", "", ""),
        ("master-key rotate", "", "no new master key"),
        ("cluster show", "", ""),
        ("cluster raise-level", "--yes", ""),
        ("cluster accept-clock", "--yes", ""),
        ("cluster set erasure", "2+1", "needs 3 members"),
        ("cluster set erasure-after", "5m", ""),
        ("cluster set repair-after", "5m", ""),
        ("cluster set replicas", "2", "need 2 members"),
        ("cluster rotate-key", f"--new-key-file {tmp_path}/cluster-key", ""),
        ("key rotate-root", "", ""),
    ]
    # The identity commands share one client, so a sample of them is enough.
    identity = ("user ", "group ", "role ", "policy ", "issuer ", "session ")
    untried = set(admin_commands()) - {command for command, _, _ in table} - {"trace"}
    untried -= {"helm provision", "helm rollout"}  # They need the files of a rendered chart.
    assert [command for command in untried if not command.startswith(identity)] == []
    with https_node(tmp_path) as served:
        environment = {
            "SOS_ADMIN": served.url,
            "SOS_ADMIN_CA": str(served.ca),
            "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY,
            "SOS_BACKUP_PASSPHRASE": "a passphrase",
            "AWS_ACCESS_KEY_ID": ROOT_ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": ROOT_SECRET_KEY,
        }
        until(lambda: run("doctor", **environment)[0] == 0, "the node is in sync", 30)
        with tracing(served.node, "--admin-ca", str(served.ca)) as trace:  # It runs until Ctrl-C.
            trace.wait_until_traced([served.node])
        failures = []
        for command, arguments, reason in table:
            if command == "key rotate-root":
                restored = s3_client(served.node).get_object(Bucket="restored", Key="large")
                assert restored["Body"].read() == body
            words = arguments.format(node=f"127.0.0.1:{served.node.node_port}").split()
            code, output = run(*command.split(), *words, **environment)
            if code != (1 if reason else 0) or reason not in output:
                failures.append((command, code, output))
        assert not failures, "\n".join(map(str, failures))
        assert '"level": "error"' not in served.node.log_path.read_text()


def test_only_probes_and_the_challenge_are_open(served):
    for path in ("/healthz", "/readyz", "/challenge"):
        assert served.get(path)[0] == 200
    for path in STATE_PATHS:
        assert served.get(path, TOKEN)[0] == 200
        for token in (None, "", TOKEN[:-1], TOKEN + "x", ROOT_SECRET_KEY):
            code, text = served.get(path, token)
            assert code == 401
            assert "--admin-auth all" in text
    assert served.get("/keys", TOKEN)[0] == 403
    log = served.node.log_path.read_text()
    assert "state.read" in log
    assert TOKEN[:-1] not in log


def test_concurrent_requests_never_share_a_protected_response(served):
    tokens = [TOKEN, None] * 12
    with ThreadPoolExecutor(len(tokens)) as threads:
        codes = list(threads.map(lambda token: served.get("/status", token)[0], tokens))
    assert codes == [200, 401] * 12


def test_status_accepts_each_credential(served):
    assert status(served, "--data", served.node.data)[0] == 0
    assert status(served, "--admin-token-file", served.ca.with_name("token"))[0] == 0
    assert status(served, SOS_ADMIN_TOKEN=TOKEN)[0] == 0
    assert status(served, SOS_CLUSTER_KEY=CLUSTER_KEY)[0] == 0
    for environment, problem in (
        ({}, "no credential was found"),
        ({"SOS_ROOT_SECRET_KEY": "another-secret"}, "no credential was accepted"),
        ({"SOS_ADMIN_TOKEN": TOKEN + "x"}, "does not accept the token"),
    ):
        code, output = status(served, **environment)
        assert code == 1
        assert problem in output


def test_status_is_readable_before_the_cluster_has_formed(tmp_path):
    with https_node(tmp_path, is_formed=False) as waiting:
        assert "not formed yet" in status(waiting, SOS_ADMIN_TOKEN=TOKEN)[1]
        assert "not formed yet" in status(waiting, SOS_CLUSTER_KEY=CLUSTER_KEY)[1]
        assert waiting.get("/status")[0] == 401


@pytest.mark.parametrize("command", ["status", "key list", "backup create {}", "import --from {}"])
def test_commands_explain_a_failed_handshake(served, plain, tmp_path, command):
    argument = plain.endpoint if command.startswith("import") else tmp_path / "backups"
    port, ca = served.node.admin_port, ("--admin-ca", served.ca)
    for flags, advice in (
        ((served.url,), "is not trusted"),
        ((f"https://localhost:{port}", *ca), "is not valid for localhost"),
        ((f"127.0.0.1:{port}",), f"give --admin https://127.0.0.1:{port}"),
        ((f"127.0.0.1:{plain.admin_port}", *ca), "does not use HTTPS"),
    ):
        code, output = run(
            *command.format(argument).split(),
            *("--admin", *flags),
            SOS_ROOT_SECRET_KEY=ROOT_SECRET_KEY,
            SOS_BACKUP_PASSPHRASE="a passphrase",
            AWS_ACCESS_KEY_ID=ROOT_ACCESS_KEY,
            AWS_SECRET_ACCESS_KEY=ROOT_SECRET_KEY,
        )
        assert code != 0
        assert advice in output


def test_bad_client_flags_are_refused(served):
    for flags, problem in (
        (("--admin", served.url, "--admin-ca", served.key), "no PEM certificate"),
        (("--admin", served.url, "--admin-ca", "/no/such/file"), "/no/such/file"),
        (("--admin", "http://127.0.0.1:1", "--admin-ca", served.ca), "needs HTTPS"),
        (("--admin", "ftp://127.0.0.1:1"), "expected HOST:PORT"),
        (("--admin", served.url, "--admin-token-file", served.ca), "without spaces"),
    ):
        code, output = run("status", *flags)
        assert code == 2
        assert problem in output


def test_bad_node_settings_are_refused(served, tmp_path):
    pair = {"admin-tls-cert": str(served.certificate), "admin-tls-key": str(served.key)}
    for flags, problem in (
        ({"admin-tls-cert": str(served.certificate)}, "give both or none"),
        (pair | {"admin-tls-cert": str(served.ca)}, "--admin-tls-key"),
        ({"admin": "https://127.0.0.1:9400"}, "needs --admin-tls-cert"),
        (pair | {"admin": "http://127.0.0.1:9400"}, "contradicts"),
        ({"admin-token-file": os.devnull}, "--admin-token-file"),
    ):
        with pytest.raises(ConfigProblems, match=problem):
            load({"data": str(tmp_path), **flags}, environment={})
    shared_with_commands = {"SOS_ADMIN": "https://127.0.0.1:9400", "SOS_ADMIN_CA": "ca.pem"}
    assert load({"data": str(tmp_path), **pair}, environment=shared_with_commands)


def test_plain_request_is_told_to_use_https(served):
    code, text = served.node.admin("/console/")
    assert code == 400
    assert "https://" in text
    assert f"{served.url}/console/" in served.node.log_path.read_text()


def test_unfinished_handshakes_are_limited_and_evict_no_connection(served):
    with ExitStack() as stack:
        established = stack.enter_context(closing(served.connect()))
        established.connect()
        silent = []
        for number in range(100):
            address = ("127.0.0.1", served.node.admin_port)
            silent.append(stack.enter_context(socket.create_connection(address, timeout=8)))
            silent[-1].send(b"\x16" * (number % 2))
        assert served.get("/healthz")[0] == 200
        assert silent[0].recv(1) == b""
        established.request("GET", "/healthz")
        assert established.getresponse().status == 200


def test_console_serves_a_whole_download_under_a_host_name(served):
    body = os.urandom(8 * 1024 * 1024)
    s3 = s3_client(served.node)
    s3.create_bucket(Bucket="download")
    s3.put_object(Bucket="download", Key="large", Body=body)
    with closing(served.connect()) as connection:
        form = json.dumps({"access_key": ROOT_ACCESS_KEY, "secret_key": ROOT_SECRET_KEY})
        headers = {"Host": DOMAIN, "Content-Type": "application/json"}
        connection.request("POST", "/console/api/session", form, headers)
        response = connection.getresponse()
        response.read()
        headers |= {"Cookie": response.headers["Set-Cookie"].split(";")[0], "Connection": "close"}
        connection.request("GET", "/console/api/s3?bucket=download&key=large", headers=headers)
        assert connection.getresponse().read() == body


def test_new_certificate_is_served_and_its_expiry_is_reported(tmp_path):
    (tmp_path / "new").mkdir()
    with https_node(tmp_path) as served:

        def install(days_left):
            certificate, key = make_certificate(tmp_path / "new", days_left=days_left)
            served.ca = shutil.copy(certificate, tmp_path / "trusted.pem")
            key.rename(served.key)
            certificate.rename(served.certificate)

        install(days_left=0.01)
        until(lambda: "replace it" in served.get("/status", TOKEN)[1], "a warning appears", 20)
        metrics = served.get("/metrics", TOKEN)[1]
        assert 'sos_certificate_expiry_timestamp_seconds{port="admin"' in metrics
        assert "admin.tls.reloaded" in served.node.log_path.read_text()
        install(days_left=-0.5)
        until(lambda: "has expired" in status(served)[1], "the command names the expiry", 20)


def test_node_with_a_full_disk_answers_over_https(served):
    listener = socket.create_server(("127.0.0.1", 0))
    address = f"127.0.0.1:{listener.getsockname()[1]}"
    tls = tls_context(str(served.certificate), str(served.key))
    with closing(FallbackServer(listener, waiting_for_space("n1 waits for room"), tls)) as server:
        for flags, expected in (
            (("--admin-ca", served.ca), "n1 waits for room"),
            ((), "uses HTTPS"),
        ):
            with ThreadPoolExecutor(1) as thread:
                doctor = thread.submit(run, "doctor", "--admin", address, *flags)
                until(lambda done=doctor.done: server.answer() or done(), "the command ends", 20)
            assert expected in doctor.result()[1]


@pytest.mark.parametrize(("below", "code"), [("1.2", 0), ("1.4", 1)])
def test_deny_sees_the_tls_version_of_a_command(served, below, code):
    name = f"tls-{code}"
    port = ("--admin", served.url, "--admin-ca", served.ca)
    create = ("user", "create", name, "--policy", "SOSAdministrator", "--json", *port)
    _, output = run(*create, SOS_ROOT_SECRET_KEY=ROOT_SECRET_KEY)
    pair, _ = json.JSONDecoder().raw_decode(output, output.index("{"))  # Notes may surround it.
    s3 = s3_client(served.node)
    s3.create_bucket(Bucket=name)
    outdated = {"NumericLessThanIfExists": {"s3:TlsVersion": below}}
    deny = allow("s3:ListBucket", f"arn:aws:s3:::{name}", Effect="Deny", Condition=outdated)
    s3.put_bucket_policy(Bucket=name, Policy=policy(deny | {"Principal": "*"}))
    key = {"AWS_ACCESS_KEY_ID": pair["access_key"], "AWS_SECRET_ACCESS_KEY": pair["secret_key"]}

    found, output = run("bucket", "show", name, *port, **key)

    assert (found, "the bucket policy denies it" in output) == (code, bool(code)), output

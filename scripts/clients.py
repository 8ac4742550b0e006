"""Run unmodified S3 clients against three real nodes, and report the result of each.

    python3 scripts/clients.py                every client, without and with node restarts
    python3 scripts/clients.py rclone boto3   only the named clients
    python3 scripts/clients.py --tls          over HTTPS, with the CA set as each client documents
    python3 scripts/clients.py --encrypt      with SSE-S3 as the cluster's default
    python3 scripts/clients.py --virtual      virtual-hosted style, for clients that support it
    python3 scripts/clients.py --install      only install the clients and stores that tests run
    python3 scripts/clients.py --list         list the clients
    python3 scripts/clients.py --markdown     print the results as a Markdown table

Each client gets one endpoint, which distributes connections round-robin over the nodes. Clients are
installed in `.clients/` from the pins in `tests/compat/clients/` (PyPI, npm, conda-forge, Go and
Java modules). litestream is built from its Go module; rclone, restic and s3cmd come from Debian.
Terraform must be on the PATH. A client that cannot be installed is reported with the reason. A
scenario stops at its first failed check.
"""

import argparse
import hashlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from copy import replace
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from _environment import (
    ROOT,
    install_debian_packages,
    is_root_on_debian,
    run_inside,
    say,
    unpack_debian_packages,
)

HERE = ROOT / "tests" / "compat" / "clients"
SCENARIOS = HERE / "scenarios"
HOME = ROOT / ".clients"
OLDER_MINIO = ("minio-2023.08", "minio-2024.02", "minio-2024.12")
OTHER_PLATFORMS = ("win-64", "linux-aarch64")  # Python for `emulate.py`
CONDA_GROUPS = (
    *("conda", "stores", "opentofu", "helm", "control-plane", "jdk", "applications"),
    *OLDER_MINIO,
    *OTHER_PLATFORMS,
    "compose",
    "vault",
)
CHECKED_GROUPS = (
    *("small", "tigris", "conda", "stores", "javascript", "oidc", "helm", "kubernetes"),
    *OLDER_MINIO,
)
APPLICATION_GROUPS = ("python-applications", "applications")  # for tests/applications
DEBIAN_GROUPS = ("nats", "rabbitmq", "slapd")
BROKER_GROUPS = ("nats", "rabbitmq", "kafka")  # for tests/support/brokers
NPM_LOCKS = {
    "javascript": HERE / "requirements" / "package-lock.json",
    "oidc": HERE / "requirements" / "oidc" / "package-lock.json",
    "checkers": ROOT / "scripts" / "javascript" / "package-lock.json",
}
SCENARIO_S_MAX = 420.0
INSTALL_S_MAX = 1500.0
RESTARTS_MIN = 2
DOMAIN = "s3.sos.test"
# Restarts are spaced out, because some clients make only three attempts within two seconds, and a
# third of new connections reach the restarting node.
RESTART_EVERY_S = 2.5


class NotInstalled(Exception):
    """A client cannot run on this machine. The message gives the reason."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Client:
    """A client and its scenario. ``prepare`` installs the client and returns the command to run."""

    name: str
    what: str  # description of the scenario
    prepare: Callable[[], list[str]]
    is_virtual: bool = False  # the scenario supports virtual-hosted style
    compat: str = "aws"  # the nodes' --s3-compat
    needs_master_key: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Style:
    """How clients reach the nodes. ``authority`` is the CA certificate that they must trust."""

    authority: Path | None = None
    is_virtual: bool = False

    @property
    def scheme(self) -> str:
        return "http" if self.authority is None else "https"

    def environment(self, port: int, work: str) -> dict[str, str]:
        """Return the endpoint, proxy and CA in the variables that the clients document."""
        host = DOMAIN if self.is_virtual else f"127.0.0.1:{port}"
        found = {"SOS_ENDPOINT": f"{self.scheme}://{host}"}
        if self.is_virtual:
            proxy = f"http://127.0.0.1:{port}"
            names = ("HTTP_PROXY", "HTTPS_PROXY", "http_proxy", "https_proxy")
            found |= {"SOS_STYLE": "virtual", **dict.fromkeys(names, proxy)}
        if self.authority is not None:
            store = Path(work) / "authority.p12"
            if shutil.which("keytool") is not None:
                _run(
                    [
                        *(
                            "keytool",
                            "-importcert",
                            "-noprompt",
                            "-alias",
                            "sos",
                            "-storetype",
                            "PKCS12",
                        ),
                        *("-file", str(self.authority), "-keystore", str(store)),
                        *("-storepass", "changeit"),
                    ]
                )
            names = (
                *("SSL_CERT_FILE", "AWS_CA_BUNDLE", "REQUESTS_CA_BUNDLE"),
                *("CURL_CA_BUNDLE", "NODE_EXTRA_CA_CERTS"),
            )
            found |= dict.fromkeys(names, str(self.authority))
            found["JDK_JAVA_OPTIONS"] = (
                f"-Djavax.net.ssl.trustStore={store} -Djavax.net.ssl.trustStorePassword=changeit"
            )
        return found


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    client: str
    mode: str
    result: str  # "passed", "failed: ...", "not run: ..."
    version: str
    seconds: float


def _run(command: list[str], *, cwd: Path | None = None) -> None:
    try:
        done = subprocess.run(
            command, cwd=cwd, capture_output=True, text=True, timeout=INSTALL_S_MAX, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise NotInstalled(f"{command[0]}: {error}") from error
    if done.returncode != 0:
        last = (done.stderr or done.stdout).strip().splitlines()[-1:]
        raise NotInstalled(f"{' '.join(command[:3])}: {' '.join(last)[:200]}")


# --- installation ---------------------------------------------------------------------------------
def _pins(group: str) -> Path:
    return NPM_LOCKS.get(group, HERE / "requirements" / f"{group}.txt")


def is_installed(group: str) -> bool:
    """Whether ``.clients/GROUP`` holds the packages that are pinned for it."""
    stamp = HOME / group / "installed"
    return stamp.exists() and stamp.read_text() == _pins(group).read_text()


def install(group: str) -> Path:
    """Install a group of pinned packages if necessary, and return its directory."""
    home, pins = HOME / group, _pins(group)
    if is_installed(group):
        return home
    shutil.rmtree(home, ignore_errors=True)
    say(f"installing the clients of {pins.name}")
    if group in CONDA_GROUPS:
        options = ["--override-channels", "-c", "conda-forge"]
        if group in OTHER_PLATFORMS:
            options += ["--platform", group, "--no-pyc"]
        _run(["micromamba", "create", "-y", "-q", "-p", str(home), *options, "-f", str(pins)])
    elif group == "keycloak":
        _unpack_from_maven(pins, home)
    elif group in ("kafka", "minio-java"):
        _copy_jars_from_maven(pins, home)
    elif group in DEBIAN_GROUPS:
        _comment, *packages = pins.read_text().splitlines()
        home.mkdir(parents=True)
        if not unpack_debian_packages(packages, home):
            raise NotInstalled(f"Debian could not supply the packages of {pins.name}")
    elif group in NPM_LOCKS:
        home.mkdir(parents=True)
        for file in (pins, pins.with_name("package.json")):
            shutil.copy(file, home)
        _run(["npm", "ci", "--silent", "--no-audit", "--no-fund", "--no-update-notifier"], cwd=home)
    else:
        _run([sys.executable, "-m", "venv", str(home)])
        pip = (str(home / "bin" / "python"), "-m", "pip", "-q", "--disable-pip-version-check")
        _run([*pip, "install", "--no-compile", "-r", str(pins)])
    (home / "installed").write_text(pins.read_text())
    return home


def java_home() -> Path:
    """Install the pinned JDK and Maven if necessary, and return the value for JAVA_HOME."""
    return install("jdk") / "lib" / "jvm"


def _run_maven(*arguments: str, cwd: Path) -> None:
    maven = ["mvn"]  # The machine's own Maven knows its mirrors and certificate authorities.
    if shutil.which("mvn") is None:
        maven = ["env", f"JAVA_HOME={java_home()}", str(HOME / "jdk" / "bin" / "mvn")]
    _run([*maven, "-q", "-B", *arguments], cwd=cwd)


def _copy_jars_from_maven(pins: Path, home: Path) -> None:
    _comment, digest, *artifacts = pins.read_text().splitlines()
    coordinates = "<groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version>"
    dependencies = "".join(
        f"<dependency>{coordinates.format(*artifact.split(':'))}</dependency>"
        for artifact in artifacts
    )
    home.mkdir(parents=True)
    (home / "pom.xml").write_text(
        f"<project><modelVersion>4.0.0</modelVersion>{coordinates.format('sos', home.name, 1)}"
        f"<dependencies>{dependencies}</dependencies></project>"
    )
    _run_maven("dependency:copy-dependencies", "-DoutputDirectory=.", cwd=home)
    jars = b"".join(jar.read_bytes() for jar in sorted(home.glob("*.jar")))
    if hashlib.sha256(jars).hexdigest() != digest:
        raise NotInstalled(f"the jars do not have the SHA-256 in {pins.name}")


def _unpack_from_maven(pins: Path, home: Path) -> None:
    _comment, artifact, digest = pins.read_text().splitlines()
    home.mkdir(parents=True)
    _run_maven("dependency:copy", f"-Dartifact={artifact}", "-DoutputDirectory=.", cwd=home)
    [archive] = home.glob("*.tar.gz")
    if hashlib.sha256(archive.read_bytes()).hexdigest() != digest:
        raise NotInstalled(f"{artifact} does not have the SHA-256 in {pins.name}")
    _run(["tar", "-xzf", archive.name, "--strip-components=1"], cwd=home)
    archive.unlink()


def install_for_checks(groups: tuple[str, ...] = CHECKED_GROUPS) -> None:
    """Install the clients and the other stores that the tests run, where possible."""
    for group in groups:
        try:
            install(group)
        except NotInstalled as error:
            say(f"not installed: {error}; tests that need it will be reported as skipped")


def python_script(script: str, group: str = "python") -> Callable[[], list[str]]:
    return lambda: [str(install(group) / "bin" / "python"), str(SCENARIOS / script)]


def shell_script(script: str, *tools: str, group: str = "") -> Callable[[], list[str]]:
    """A shell scenario; ``tools`` come from Debian, or from the environment ``group``."""

    def prepare() -> list[str]:
        path = os.environ["PATH"]
        if group:
            path = f"{install(group) / 'bin'}:{path}"
        missing = [tool for tool in tools if shutil.which(tool, path=path) is None]
        if missing and is_root_on_debian():
            say(f"installing {', '.join(missing)}")
            install_debian_packages(missing)
        for tool in tools:
            if shutil.which(tool, path=path) is None:
                raise NotInstalled(f"{tool} is not installed, and Debian could not supply it")
        return ["env", f"PATH={path}", "bash", str(SCENARIOS / script)]

    return prepare


def node_script(script: str) -> Callable[[], list[str]]:
    return lambda: ["env", f"SOS_MODULES={install('javascript')}", "node", str(SCENARIOS / script)]


def go_program(source: str) -> Callable[[], list[str]]:
    def prepare() -> list[str]:
        home = HOME / "go"
        if shutil.which("go") is None:
            raise NotInstalled("go is not installed")
        home.mkdir(parents=True, exist_ok=True)
        for name in ("go.mod", "go.sum"):
            shutil.copy(HERE / "requirements" / name, home / name)
        shutil.copy(SCENARIOS / source, home / "main.go")
        say(f"building {source}")
        program = home / Path(source).stem
        _run(["go", "build", "-o", str(program), "."], cwd=home)
        return [str(program)]

    return prepare


def go_tool(script: str, tool: str, module: str, package: str) -> Callable[[], list[str]]:
    """Prepare a shell scenario whose program is built from a Go module (``path@version``).

    The build runs in the module's own directory.
    """

    def prepare() -> list[str]:
        home = HOME / "tools" / Path(module).name  # The name includes the version.
        if not (home / tool).exists():
            if shutil.which("go") is None:
                raise NotInstalled("go is not installed")
            say(f"building {module} (minutes)")
            source = HOME / f"{tool}-source"
            done = subprocess.run(
                ["go", "mod", "download", "-json", module],
                env={**os.environ, "GOFLAGS": "-mod=mod"},
                capture_output=True,
                text=True,
                check=False,
            )
            if done.returncode != 0:
                raise NotInstalled(f"go mod download {module}: {done.stderr.strip()[-200:]}")
            shutil.rmtree(source, ignore_errors=True)
            shutil.copytree(json.loads(done.stdout)["Dir"], source)
            _run(["chmod", "-R", "u+w", str(source)])
            _run(["go", "build", "-o", str(home / tool), package], cwd=source)
        path = f"{home}:{os.environ['PATH']}"
        return ["env", f"PATH={path}", "bash", str(SCENARIOS / script)]

    return prepare


def java() -> list[str]:
    home = HOME / "java"
    if shutil.which("mvn") is None:
        raise NotInstalled("mvn is not installed")
    shutil.rmtree(home, ignore_errors=True)  # Jars of another version would stay on the class path.
    shutil.copytree(SCENARIOS / "java", home)
    say("building the Java client")
    _run(["mvn", "-q", "-B", "package", "dependency:copy-dependencies"], cwd=home)
    classes = f"{home / 'target' / 'classes'}:{home / 'target' / 'dependency'}/*"
    return ["java", "-cp", classes, "Client"]


CLIENTS = (
    Client(
        name="boto3",
        what="parts, odd names, managed copy, conditional creation, delete many",
        is_virtual=True,
        prepare=python_script("boto3_client.py", "small"),
    ),
    Client(
        name="aws-cli",
        what="`mb cp sync ls mv presign rm`, `s3api` conditional, "
        "versioning, tagging, attributes, policy, ACLs",
        is_virtual=True,
        prepare=shell_script("awscli_client.sh", "aws", "curl", group="python"),
    ),
    Client(
        name="minio (Python)",
        what="odd names, parts of unknown length, copy, compose, tags, versions, remove many",
        prepare=python_script("minio_client.py"),
    ),
    Client(
        name="s3fs, pandas",
        what="odd names, parts, ranges, `mv`, exclusive create, parquet, csv, `rm -r`",
        is_virtual=True,
        prepare=python_script("s3fs_client.py"),
    ),
    Client(
        name="pyarrow",
        what="writes and reads in parts, datasets, copy, move, delete",
        is_virtual=True,
        prepare=python_script("pyarrow_client.py"),
    ),
    Client(
        name="obstore",
        what="odd names, create, update, parts, ranges, copy, rename, list from an offset",
        is_virtual=True,
        prepare=python_script("obstore_client.py"),
    ),
    Client(
        name="deltalake",
        what="four writers at once: no acknowledged commit lost, none twice",
        prepare=python_script("deltalake_client.py"),
    ),
    Client(
        name="lancedb",
        what="table, appends, vector search",
        prepare=python_script("lancedb_client.py"),
    ),
    Client(
        name="pyiceberg",
        what="table, four appends, scan, history, credentials for one table",
        prepare=python_script("pyiceberg_client.py"),
    ),
    Client(
        name="smart_open",
        what="streams in parts, gzip, seek",
        is_virtual=True,
        prepare=python_script("smart_open_client.py"),
    ),
    Client(
        name="DuckDB httpfs",
        what="parquet written and read by glob",
        prepare=python_script("duckdb_client.py"),
    ),
    Client(
        name="s3cmd",
        what="`mb sync cp mv get ls info du setacl setpolicy del rb`, parts",
        is_virtual=True,
        prepare=shell_script("s3cmd_client.sh", "s3cmd"),
    ),
    Client(
        name="rclone",
        what="1,000 files with odd names: sync and check both ways;  parts, move, `rcat`, purge",
        is_virtual=True,
        prepare=shell_script("rclone_client.sh", "rclone"),
    ),
    Client(
        name="mc",
        what="with `--s3-compat minio`: "
        "`mb mirror cp mv pipe tag share anonymous version ilm undo rm rb`",
        compat="minio",
        prepare=shell_script("mc_client.sh", "mc", "curl", group="conda"),
    ),
    Client(
        name="s5cmd",
        what="`mb sync cp mv cat pipe presign ls rm rb`, parts, wildcards",
        prepare=shell_script("s5cmd_client.sh", "s5cmd", "curl", group="conda"),
    ),
    Client(
        name="django-storages",
        what="default settings: save, open, parts, list, presigned URLs, delete",
        prepare=python_script("django_client.py", "small"),
    ),
    Client(
        name="restic",
        what="init, two backups, `check --read-data`, restore, forget with prune",
        prepare=shell_script("restic_client.sh", "restic"),
    ),
    Client(
        name="OpenTofu",
        what="state with `use_lockfile`: init, apply, a second apply kept out, plan, destroy",
        prepare=shell_script("opentofu_client.sh", "tofu", "curl", group="opentofu"),
    ),
    Client(
        name="Terraform",
        what="its AWS provider: buckets, policy, ACL, ownership, public access block, "
        "versions, lifecycle, CORS, tags; no change planned after; destroy",
        prepare=shell_script("terraform_client.sh", "terraform", "curl", group="opentofu"),
    ),
    Client(
        name="litestream",
        what="SQLite replicated while it is written to, restored and compared",
        prepare=go_tool(
            "litestream_client.sh",
            "litestream",
            "github.com/benbjohnson/litestream@v0.5.22",
            "./cmd/litestream",
        ),
    ),
    Client(
        name="AWS SDK for JavaScript v3",
        what="parts in parallel, odd names, conditional, presigned, delete many",
        prepare=node_script("javascript_client.mjs"),
    ),
    Client(
        name="JavaScript v3 presigner",
        what="default settings, region `auto`: presigned PUT, GET, DELETE and parts",
        prepare=node_script("javascript_presigner.mjs"),
    ),
    Client(
        name="AWS SDK for Go v2",
        what="upload manager, odd names, conditional, presigned, delete many",
        prepare=go_program("go_client.go"),
    ),
    *(
        Client(
            name=name,
            what="SSE-KMS with and without an encryption context: parts, ranges, list, delete",
            compat=compat,
            needs_master_key=True,
            prepare=go_program("thanos_client.go"),
        )
        for name, compat in (("Thanos objstore", "aws"), ("Thanos objstore, MinIO mode", "minio"))
    ),
    Client(
        name="AWS SDK for Java v2",
        what="parts, part numbers, odd names, conditional, delete many",
        prepare=java,
    ),
)


# --- running --------------------------------------------------------------------------------------
def client_environment(home: str, keys: tuple[str, str]) -> dict[str, str]:
    """Return a client's environment: the keys, no user settings, and no external requests."""
    own = ("AWS_", "SOS_", "MC_", "S3_", "RCLONE_", "RESTIC_", "XDG_")
    return {
        **{
            name: value
            for name, value in os.environ.items()
            if not name.startswith(own) and not name.lower().endswith("_proxy")
        },
        "HOME": home,
        "AWS_ACCESS_KEY_ID": keys[0],
        "AWS_SECRET_ACCESS_KEY": keys[1],
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_EC2_METADATA_DISABLED": "true",
        "MC_UPDATE": "off",
        "CHECKPOINT_DISABLE": "1",  # Terraform's update check
    }


def run_client(
    client: Client, command: list[str], style: Style, port: int, keys: tuple[str, str], mode: str
) -> Outcome:
    """Run one scenario in a temporary directory."""
    started = time.monotonic()
    word = "".join(letter for letter in client.name.lower() if letter.isalnum())
    with tempfile.TemporaryDirectory(prefix="sos-client-") as work:
        reach = style.environment(port, work)
        environment = {
            **client_environment(work, keys),
            **reach,
            "SOS_BUCKET": f"{word}-{mode}-{time.time_ns() // 1000 % 10**9}",
            "SOS_WORK": work,
            "AWS_ENDPOINT_URL": reach["SOS_ENDPOINT"],
            "AWS_REGION": "us-east-1",
        }
        try:
            done = subprocess.run(
                command,
                env=environment,
                cwd=work,
                capture_output=True,
                text=True,
                timeout=SCENARIO_S_MAX,
                check=False,
            )
        except subprocess.TimeoutExpired:
            return Outcome(
                client=client.name,
                mode=mode,
                result=f"failed: timed out after {SCENARIO_S_MAX:.0f} s",
                version="",
                seconds=SCENARIO_S_MAX,
            )
    seconds = time.monotonic() - started
    if done.returncode == 0:
        version = done.stdout.strip().splitlines()[-1]
        return Outcome(
            client=client.name, mode=mode, result="passed", version=version, seconds=seconds
        )
    lines = (done.stderr.strip() or done.stdout.strip()).splitlines() or ["no output"]
    return Outcome(
        client=client.name,
        mode=mode,
        result=f"failed: {' | '.join(lines[-8:])[:900]}",
        version="",
        seconds=seconds,
    )


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("names", nargs="*", metavar="NAME", help="prefixes of client names")
    parser.add_argument("--list", action="store_true", help="list the clients")
    parser.add_argument("--install", action="store_true", help="only install the test clients")
    parser.add_argument("--plain", action="store_true", help="skip the run with node restarts")
    parser.add_argument("--tls", action="store_true", help="use HTTPS")
    parser.add_argument("--encrypt", action="store_true", help="encrypt every object with SSE-S3")
    parser.add_argument("--virtual", action="store_true", help="use virtual-hosted style")
    parser.add_argument("--json", metavar="F", help="write the outcomes to F")
    parser.add_argument(
        "--markdown", action="store_true", help="print the results as a Markdown table"
    )
    arguments = parser.parse_args()
    if arguments.list:
        for client in CLIENTS:
            say(f"{client.name:28} {client.what}")
        return
    run_inside("dev")
    if arguments.install:
        install_for_checks()
        return
    sys.path.insert(0, str(ROOT))
    wanted = [
        client
        for client in CLIENTS
        if (client.is_virtual or not arguments.virtual)
        and (
            not arguments.names
            or any(client.name.lower().startswith(name.lower()) for name in arguments.names)
        )
    ]
    if not wanted:
        raise SystemExit("no such client; see --list")
    outcomes = []
    for compat in sorted({client.compat for client in wanted}):
        outcomes += run_all(
            [client for client in wanted if client.compat == compat],
            compat=compat,
            plain_only=arguments.plain,
            has_tls=arguments.tls,
            is_virtual=arguments.virtual,
            encrypts=arguments.encrypt,
        )
    if arguments.json:
        rows = [
            {
                "client": o.client,
                "mode": o.mode,
                "result": o.result,
                "version": o.version,
                "seconds": round(o.seconds, 1),
            }
            for o in outcomes
        ]
        Path(arguments.json).write_text(json.dumps(rows, indent=2) + "\n")
    if arguments.markdown:
        _print_markdown(outcomes)
    failed = [outcome for outcome in outcomes if outcome.result.startswith("failed")]
    raise SystemExit(1 if failed else 0)


def run_all(
    clients: list[Client],
    *,
    compat: str,
    plain_only: bool,
    has_tls: bool,
    is_virtual: bool,
    encrypts: bool,
) -> list[Outcome]:
    """Run each client against the cluster, then again while the nodes restart in turn."""
    from tests.support.cluster.encryption import encrypt_by_default
    from tests.support.cluster.load_balancer import LoadBalancer
    from tests.support.cluster.nodes import MASTER_KEY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
    from tests.support.s3.tls import make_signed_certificate

    outcomes = []
    with tempfile.TemporaryDirectory(prefix="sos-clients-") as directory:
        flags = ["--s3-domain", DOMAIN, "--s3-compat", compat]
        style = Style(is_virtual=is_virtual)
        if has_tls:
            authority, certificate, key = make_signed_certificate(Path(directory), DOMAIN)
            style = replace(style, authority=authority)
            flags += ["--s3-tls-cert", str(certificate), "--s3-tls-key", str(key)]
        has_key = encrypts or any(client.needs_master_key for client in clients)
        master_key = {"SOS_MASTER_KEY": MASTER_KEY} if has_key else {}
        with (
            Cluster(Path(directory), flags=flags, environment=master_key) as cluster,
            LoadBalancer([node.s3_port for node in cluster.nodes]) as turns,
        ):
            cluster.start()
            if encrypts:
                encrypt_by_default(cluster.nodes[0])
            for client in clients:
                try:
                    command = client.prepare()
                except NotInstalled as error:
                    outcomes.append(
                        Outcome(
                            client=client.name,
                            mode="plain",
                            result=f"not run: {error}",
                            version="",
                            seconds=0.0,
                        )
                    )
                    _say(outcomes[-1])
                    continue
                keys = (ROOT_ACCESS_KEY, ROOT_SECRET_KEY)
                outcomes.append(run_client(client, command, style, turns.port, keys, "plain"))
                _say(outcomes[-1])
                if plain_only:
                    continue
                with Restarts(cluster) as restarts:
                    outcome = run_client(client, command, style, turns.port, keys, "restart")
                    # Repeat a short scenario until it has overlapped with enough restarts.
                    while outcome.result == "passed" and restarts.count < RESTARTS_MIN:
                        again = run_client(client, command, style, turns.port, keys, "restart")
                        outcome = replace(again, seconds=outcome.seconds + again.seconds)
                outcomes.append(outcome)
                cluster.wait_ready()
                _say(outcomes[-1])
    return outcomes


class Restarts:
    """Restarts the nodes one at a time for the duration of the ``with`` block."""

    def __init__(self, cluster: Any) -> None:  # noqa: ANN401 - Cluster is imported late
        self._cluster = cluster
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self.count = 0

    def __enter__(self) -> Restarts:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._stop.wait(RESTART_EVERY_S):
            node = self._cluster.nodes[self.count % len(self._cluster.nodes)]
            self._cluster.stop_node(node)
            self._cluster.start_node(node)
            self._cluster.wait_ready()
            self.count += 1


def _say(outcome: Outcome) -> None:
    say(
        f"{outcome.client:28} {outcome.mode:8} {outcome.seconds:6.1f} s  "
        f"{outcome.version:12} {outcome.result}"
    )


def _print_markdown(outcomes: list[Outcome]) -> None:
    what = {client.name: client.what for client in CLIENTS}
    say(
        "| client | version | what was run | result | while a node restarts |\n"
        "|---|---|---|---|---|"
    )
    for plain in (outcome for outcome in outcomes if outcome.mode == "plain"):
        again = next(
            (o.result for o in outcomes if o.client == plain.client and o.mode == "restart"),
            "not run",
        )
        say(
            f"| {plain.client} | {plain.version} | {what[plain.client]} "
            f"| {plain.result} | {again} |"
        )


if __name__ == "__main__":
    main()

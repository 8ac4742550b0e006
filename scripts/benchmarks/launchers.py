"""Starts the nodes of SOS, MinIO, Garage or SeaweedFS. Each launcher raises StartFailed."""

import asyncio
import base64
import re
import secrets
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from _environment import ROOT, fail, say

from benchmarks.figures import CACHE
from benchmarks.local_store import POLL_S, WEBSITE_BUCKET, LocalStore, StartFailed

_PACKAGES: Final = ("minio-server", "garage", "seaweedfs")


def install_peers(prefix: Path) -> None:
    """Install the peers' conda-forge builds into the environment at ``prefix``."""
    installer = next(filter(None, map(shutil.which, ("micromamba", "mamba", "conda"))), None)
    if installer is None:
        fail("--install-peers needs micromamba, mamba or conda on the PATH")
    say(f"installing {', '.join(_PACKAGES)} into {prefix}")
    action = "install" if (prefix / "conda-meta").is_dir() else "create"
    options = ("-y", "-q", "-p", prefix, "--override-channels", "-c", "conda-forge")
    if subprocess.run([installer, action, *options, *_PACKAGES]).returncode:
        fail("cannot install the peers; is conda-forge reachable?")


async def start(kind: str, store: LocalStore, prefix: Path, minio_host: str) -> None:
    """Start the store that ``kind``, a value of ``--stores``, names."""
    if kind == "minio":
        await start_minio(store, prefix, minio_host)
    elif kind == "garage":
        await start_garage(store, prefix)
    elif kind == "seaweedfs":
        await start_seaweedfs(store, prefix)
    else:
        await start_sos(store, kind)


async def prepare_source(store: LocalStore, kind: str) -> Path:
    """Compile this checkout, or a commit, to bytecode, and return the directory of its package."""
    git = ("git", "-c", f"safe.directory={ROOT}", "-C", ROOT)
    if not kind.startswith("commit:"):
        tree = ROOT
        store.version = "this checkout"
        if (ROOT / ".git").exists():
            store.version = await store.run(*git, "describe", "--always", "--dirty")
    else:
        revision = kind.removeprefix("commit:")
        commit = ("--short", "--verify", "--end-of-options", f"{revision}^{{commit}}")
        store.version = await store.run(*git, "rev-parse", *commit)
        tree = CACHE / "bench-sources" / store.version  # Compiling takes longer than a start.
        if not tree.exists():
            tree.parent.mkdir(parents=True, exist_ok=True)
            archive = store.directory / "source.tar"
            await store.run(*git, "archive", "--prefix=tree/", "-o", archive, store.version, "sos")
            with tempfile.TemporaryDirectory(dir=tree.parent) as unpacked:
                await store.run("tar", "-xf", archive, "-C", unpacked)
                try:
                    await asyncio.to_thread(Path(unpacked, "tree").rename, tree)
                except OSError:
                    if not tree.exists():  # Otherwise another run was faster.
                        raise
    await store.run(sys.executable, "-m", "compileall", "-q", tree / "sos")
    return tree


async def start_sos(store: LocalStore, kind: str) -> None:
    tree = await prepare_source(store, kind)
    store.durability = f"{_copies(store)}, synced"
    addresses = [f"127.0.0.1:{port}" for port in store.take_ports()]
    seeds = ",".join(f"n{n}={address}" for n, address in enumerate(addresses))
    variables = {
        "PYTHONPATH": str(tree),
        "SOS_CLUSTER_KEY": store.cluster_key,
        "SOS_ROOT_ACCESS_KEY": store.keys.access_key,
        "SOS_ROOT_SECRET_KEY": store.keys.secret_key,
    }
    if kind == "sos-no-tls":
        variables["SOS_NODE_TLS"] = "off"
    if kind == "sos-single-process":
        variables["SOS_SINGLE_PROCESS"] = "true"
    if store.layout.has_master_key:
        variables["SOS_MASTER_KEY"] = secrets.token_hex(32)
    store.admin_ports = store.take_ports()
    for n, (s3, admin) in enumerate(zip(store.s3_ports, store.admin_ports, strict=True)):
        if store.layout.drives > 1:
            node = (*_drive_paths(store), "--listen", addresses[n])
        else:
            node = ("--data", store.data_directory(n), "--name", f"n{n}", "--seeds", seeds)
        if store.layout.has_blob_dir:
            node += ("--blob-dir", store.directory / f"n{n}")
        if store.website_ports:
            variables["SOS_WEBSITE"] = f"127.0.0.1:{store.website_ports[n]}"
            variables["SOS_WEBSITE_DOMAIN"] = "localhost"
        store.start_node(
            *(sys.executable, "-m", "sos", "serve", *node),
            *("--s3", f"127.0.0.1:{s3}", "--admin", f"127.0.0.1:{admin}"),
            variables=variables,
        )


async def start_minio(store: LocalStore, prefix: Path, host: str) -> None:
    program = _program(store, prefix, "minio", package="minio-server")
    variables = {
        "MINIO_ROOT_USER": store.keys.access_key,
        "MINIO_ROOT_PASSWORD": store.keys.secret_key,
        "MINIO_CI_CD": "on",  # Allows drives on the root disk.
        "MINIO_UPDATE": "off",
        "MINIO_CALLHOME_ENABLE": "off",
        "MINIO_BROWSER": "off",
    }
    layout = store.layout
    if layout.has_master_key:
        key = base64.b64encode(secrets.token_bytes(32)).decode()
        variables["MINIO_KMS_SECRET_KEY"] = f"bench:{key}"
    node_drives, parity = (layout.drives, layout.scheme.parity) if layout.scheme else (2, 2)
    if layout.nodes == layout.drives == 1:
        store.durability = "1 copy, synced"
    else:
        data = store.nodes * node_drives - parity
        store.durability = f"erasure code {data}+{parity} ({1 + parity / data:g} copies), synced"
        variables["MINIO_STORAGE_CLASS_STANDARD"] = f"EC:{parity}"
    if store.nodes == 1:
        drives = _drive_paths(store)
    else:
        store.host = host
        drives = [
            f"http://{host}:{port}{store.directory}/n{n}/drive{drive}"
            for n, port in enumerate(store.s3_ports)
            for drive in range(node_drives)
        ]
    for port in store.s3_ports:
        address = f"{store.host}:{port}"
        store.start_node(program, "server", "--address", address, *drives, variables=variables)


async def start_garage(store: LocalStore, prefix: Path) -> None:
    program = _program(store, prefix, "garage", package="garage")
    store.durability = f"{_copies(store)}, synced"
    secret, nodes = secrets.token_hex(32), []
    for n, (s3, rpc) in enumerate(zip(store.s3_ports, store.take_ports(), strict=True)):
        config = store.directory / f"n{n}.toml"
        website = ""
        if store.website_ports:
            address = f"127.0.0.1:{store.website_ports[n]}"
            website = f'[s3_web]\nbind_addr = "{address}"\nroot_domain = ".localhost"'
        config.write_text(f"""\
metadata_dir = "n{n}/meta"
data_dir = "n{n}/data"
db_engine = "lmdb"
replication_factor = {store.nodes}
metadata_fsync = true
data_fsync = true
rpc_bind_addr = "127.0.0.1:{rpc}"
rpc_public_addr = "127.0.0.1:{rpc}"
rpc_secret = "{secret}"

[s3_api]
s3_region = "us-east-1"
api_bind_addr = "127.0.0.1:{s3}"

{website}
""")
        nodes.append((program, "-c", config))
        store.start_node(*nodes[-1], "server", variables={"RUST_LOG": "warn"})

    async def until_done(*command: object) -> str:
        while True:
            store.restart_exited_nodes()
            try:
                return await store.run(*command)
            except StartFailed as error:
                store.last_error = str(error)
                await asyncio.sleep(POLL_S)

    first = nodes[0]
    addresses = [await until_done(*node, "node", "id", "--quiet") for node in nodes]
    for address in addresses[1:]:
        await until_done(*first, "node", "connect", address)
    ids = [address.partition("@")[0] for address in addresses]
    await until_done(*first, "layout", "assign", "--zone", "one", "--capacity", "100G", *ids)
    await until_done(*first, "layout", "apply", "--version", "1")
    await until_done(*first, "key", "import", "--yes", store.keys.access_key, store.keys.secret_key)
    await until_done(*first, "key", "allow", "--create-bucket", store.keys.access_key)
    if store.website_ports:  # Garage does not serve a bucket that was created through S3.
        rights = ("--read", "--write", "--owner", "--key", store.keys.access_key)
        await until_done(*first, "bucket", "create", WEBSITE_BUCKET)
        await until_done(*first, "bucket", "allow", *rights, WEBSITE_BUCKET)


async def start_seaweedfs(store: LocalStore, prefix: Path) -> None:
    program = _program(store, prefix, "weed", package="seaweedfs")
    store.durability = f"{_copies(store)}, not synced"
    masters, volumes, filers = store.take_ports(), store.take_ports(), store.take_ports()
    servers = {"master": masters, "volume": volumes, "filer": filers, "s3": store.s3_ports}
    store.outside_files = [
        Path(f"/tmp/seaweedfs-{server}-grpc-{port + 10_000}.sock")
        for server, ports in servers.items()
        for port in ports
    ]
    peers = ",".join(f"127.0.0.1:{port}" for port in masters)
    variables = {
        "AWS_ACCESS_KEY_ID": store.keys.access_key,
        "AWS_SECRET_ACCESS_KEY": store.keys.secret_key,
    }
    for n in range(store.nodes):
        data = store.directory / f"n{n}"
        data.mkdir()
        store.start_node(
            *(program, "-logtostderr", "server", f"-dir={data}"),
            *("-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"),
            *(f"-master.port={masters[n]}", f"-master.peers={peers}"),
            *(f"-master.defaultReplication=00{store.nodes - 1}", "-master.volumeSizeLimitMB=1024"),
            *(f"-volume.port={volumes[n]}", "-volume.max=100"),
            *("-filer", f"-filer.port={filers[n]}", f"-filer.localSocket=filer{n}.sock"),
            *("-s3", f"-s3.port={store.s3_ports[n]}", f"-s3.localSocket=s3{n}.sock"),
            "-s3.port.iceberg=0",
            variables=variables,
        )


def _drive_paths(store: LocalStore) -> list[str]:
    return [f"{store.directory}/n{n}" for n in range(store.layout.drives)]


def _copies(store: LocalStore) -> str:
    return "1 copy" if store.nodes == 1 else f"{store.nodes} copies"


def _program(store: LocalStore, prefix: Path, name: str, *, package: str) -> Path:
    """Return the path of a peer's program, and record its version in ``store``."""
    program = prefix.resolve() / "bin" / name
    if not program.exists():
        raise StartFailed(f"{program} is not installed; pass --install-peers")
    for record in prefix.glob(f"conda-meta/{package}-[0-9]*.json"):
        store.version = re.sub("-.*", "", record.name.removeprefix(f"{package}-"))
    return program

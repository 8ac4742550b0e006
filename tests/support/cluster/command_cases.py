"""Classifies every command of `sos`, and gives it arguments with which it has something to do.

Each line is a command with its arguments. ``{name}`` is a bucket, user or other thing that
``SEEDS`` has created for the case. The other fields are those of ``test_two_clusters.py``.
"""

import click

from sos.cli.commands import sos

WITHOUT_CLUSTER = {
    *("serve", "demo", "minio server", "config check"),  # They configure a node.
    *("recover", "rejoin", "verify"),  # They open a stopped node's directory.
    *("minio plan", "minio cleanup"),  # Only their drives select the store.
    *("completion", "help", "version", "minio root-keys"),
}
JOBS = {"helm provision", "helm rollout"}  # tests/integration/helm runs them as the chart does.
OF_ANY_STORE = {"backup list", "backup prune", "backup verify", "bench", "prove"}

_HOLDERS = ("user", "group", "role")
READS = [
    *"""\
account list
bucket changes show {name}
bucket drop-leading-slash show {name}
bucket erasure {name}
bucket expiry show {name}
bucket history {name}
bucket list
bucket quota {name}
bucket show {name}
bucket versioning show {name}
bucket website {name}
cluster accept-clock --dry-run
cluster set erasure off --dry-run
cluster set replicas all --dry-run
cluster show
disk list
doctor
encryption show
import --from {source} --bucket {name} --dry-run
import --from {source} --bucket {name} --verify
issuer check {issuer}
issuer list
issuer show {issuer}
key list
lifecycle show {name}
master-key show
member list
member may-stop n1
mirror list
mirror promote {name} --dry-run
mirror verify {name}
mirror wait {name}
policy explain {name} s3:GetObject first/key
policy list
policy show {name}
scrub
snapshot diff {name} first
snapshot find {name} key
snapshot list {name}
snapshot schedule {name}
status
task list
trace
user key list {name}
watch {name} --no-follow
webhook list""".splitlines(),
    *(f"{kind} {verb}" for kind in _HOLDERS for verb in ("list", "show {name}")),
]
_HOLDER_CHANGES = """\
add-access {name} --access read --bucket other
attach {name} write-only
delete {name} --force
delete-policy {name} own
detach {name} read-only
disable {name}
enable {name}
remove-access {name} --bucket first
set-access {name} --access write --bucket other
set-policy {name} more {files}/policy.json"""
CHANGES = [
    *"""\
account create {name}
backup create {files}/{name} --no-encryption
bucket allow-namesakes {name}
bucket changes disable {name}
bucket changes enable {name} --keep 2d
bucket create {name}-new
bucket delete {name} --force
bucket drop-leading-slash disable {name}
bucket drop-leading-slash enable {name}
bucket erasure {name} disable
bucket expiry delete {name} sos-expiry
bucket expiry set {name} --objects 1d
bucket fork {name} {name}-new
bucket history {name} --keep 1d
bucket history {name} --disable
bucket private {name}
bucket public {name}
bucket quota {name} --objects 0
bucket quota {name} --disable
bucket versioning disable {name}
bucket versioning enable {name}
bucket website {name} --index start.html
cluster accept-clock --yes
cluster raise-level --yes
cluster rotate-key --new-key-file {files}/cluster.key
cluster set erasure off --yes
cluster set erasure-after 2h
cluster set repair-after 2h
cluster set replicas all --yes
compact
disk add {files}/{name}
disk drain {files}/absent
disk remove {files}/absent
disk retire {files}/absent --yes
encryption disable
encryption enable
group add-user {name} {name}
group create {name}-new
group remove-user {name} {name}
import --from {source} --bucket {name}
issuer create {issuer}/new --audience sos --keys-file {files}/keys.json
issuer delete {issuer}
issuer disable-sign-in {issuer}
issuer enable-sign-in {issuer} --client-id sos
issuer map {issuer} --everyone --policy write-only
issuer set {issuer} --audience other
issuer unmap {issuer} --everyone
key create
key delete {name}
key limit {name} --access read
key rotate {name}
key rotate-root
lifecycle pause {name}
lifecycle resume {name}
master-key rotate
member add n1=127.0.0.1:{closed_port}
member demote absent
member move absent 127.0.0.1:{closed_port}
member promote absent
member remove absent
member replace absent n1=127.0.0.1:{closed_port}
mirror create {name}-new --from {source} --access-key {root} --secret-key-file {files}/secret
mirror delete {name} --yes
mirror pause {name}
mirror promote {name} --yes
mirror resume {name}
mirror set {name} --bandwidth 1MiB
policy create {name}-new {files}/policy.json
policy delete {name}
policy set {name} {files}/trivial.json
restore {files}/{name}-backup --bucket {name}-saved --into {name}
restore {files}/{name}-backup --missing
role create {name}-new --trust {files}/trust.json
role set {name} --max-session 2h
scrub --now
session delete {name}
session rotate-seal
snapshot create {name} second
snapshot delete {name} first
snapshot rollback {name} first --yes
snapshot schedule {name} --every 1d --keep 2
task cancel 00000000000000ab
task cancel 00000000000000ab --bucket {name}
user create {name}-new
user key create {name}
user key delete {name} {name}
user key disable {name} {name}
user key enable {name} {name}
webhook create {name}-new http://127.0.0.1:{closed_port}
webhook delete {name}""".splitlines(),
    *(f"{kind} {words}" for kind in _HOLDERS for words in _HOLDER_CHANGES.splitlines()),
]
# One healthy node has no peer, no task, no second master key and no such disk.
REJECTED = (
    "disk drain",
    "disk remove",
    "disk retire",
    "master-key rotate",
    "member add",
    "member demote",
    "member may-stop",
    "member move",
    "member promote",
    "member remove",
    "member replace",
    "task cancel",
)

_BUCKET = "bucket create {name}"
_USER = "user create {name} --no-key"
_RIGHTS = "--policy read-only --access read --bucket first"
_OWN_POLICY = "set-policy {name} own {files}/policy.json"
_ISSUER = "issuer create {issuer} --audience sos"
# A case gets the commands of each entry with which its line starts.
SEEDS = {
    "bucket": [_BUCKET],
    "bucket changes": ["bucket changes enable {name}"],
    "bucket drop-leading-slash disable": ["bucket drop-leading-slash enable {name}"],
    "bucket expiry": ["bucket expiry set {name} --objects 9d"],
    "bucket private": ["bucket public {name}"],
    "bucket versioning disable": ["bucket versioning enable {name}"],
    "bucket website": ["bucket website {name} --index index.html"],
    "group": [_USER, f"group create {{name}} {_RIGHTS}", f"group {_OWN_POLICY}"],
    "group remove-user": ["group add-user {name} {name}"],
    "import --from {source} --bucket {name} --verify": ["import --from {source} --bucket {name}"],
    "issuer": [_ISSUER],
    "issuer disable-sign-in": ["issuer enable-sign-in {issuer} --client-id sos"],
    "issuer unmap": ["issuer map {issuer} --everyone --policy read-only"],
    "key": ["key create --access-key {name} --secret-key-file {files}/own-secret"],
    "lifecycle": [_BUCKET],
    "mirror": [
        "mirror create {name} --from {source} --access-key {root} --secret-key-file {files}/secret"
    ],
    "policy": [f"{_USER} --policy read-only", "policy create {name} {files}/policy.json"],
    "role": [f"role create {{name}} --trust {{files}}/trust.json {_RIGHTS}", f"role {_OWN_POLICY}"],
    "session delete": [_USER],
    "snapshot": [_BUCKET, "snapshot create {name} first"],
    "task cancel": [_BUCKET],
    "user": [f"{_USER} {_RIGHTS}", f"user {_OWN_POLICY}"],
    "user key": ["user key create {name} --access-key {name} --secret-key-file {files}/own-secret"],
    "watch": [_BUCKET, "bucket changes enable {name}"],
    "webhook": ["webhook create {name} http://127.0.0.1:{closed_port}"],
}


def find(line):
    command = sos
    for word in line.split():
        _, command, _ = command.resolve_command(click.Context(command), [word])
    return command


def visible(path=""):
    command = find(path)
    yield path, command
    if isinstance(command, click.Group):
        for name in command.list_commands(click.Context(command)):
            yield from visible(f"{path} {name}".strip())

"""The moves, each made with the commands that the manual gives.

A move takes the chain so far, whose present site is running. It yields a ``Result`` for each state
that users can see. All sites are stopped when it continues.
"""

import secrets
from copy import replace
from dataclasses import dataclass

from sos.catalog.schema.all_tables import ALL_TABLES
from sos.catalog.schema.buckets.bucket_aspects import ASPECTS
from tests.support.cluster.identity import allow, policy
from tests.support.cluster.nodes import REPOSITORY
from tests.support.moves.callers import Connection, boto_client, create_callers, key_of
from tests.support.moves.judge import Contract
from tests.support.moves.store import CUSTOMER_ENCRYPTED, Store, run_as

MOVES = {}
# Without this flag, some commands would stop, and report no differences. P45 covers those stops.
_ACCEPT_READERS = "--allow-denied-readers"


@dataclass(frozen=True)
class Result:
    store: Store
    contract: Contract
    outputs: list  # The JSON objects that the last command printed, in one call for each bucket.


def move(function):
    MOVES[function.__name__.removesuffix("_")] = function
    return function


def _declared(treatment):
    """Return the aspects that the product declares as carried."""
    return {name for name, aspect in ASPECTS.items() if getattr(aspect, treatment).is_carried}


_ALL_ASPECTS = {*ASPECTS, *(table.life.aspect for table in ALL_TABLES)}
_EVERYTHING = Contract(carries=_ALL_ASPECTS, keeps_cluster=True)
# A grant to a user or an account does not pass to its namesake in another cluster.
_GRANTS = {"policy", "acl", "object_acls"}
_BUCKET_RESTORE = Contract(
    carries=_declared("bucket_restore"),
    may_tighten={"lifecycle_pause", "object_encryption"},
    renews={"version id"},
)
_BUCKET_RESTORE_ELSEWHERE = replace(
    _BUCKET_RESTORE,
    carries=_BUCKET_RESTORE.carries - {"owner"},  # The declaration requires the same account.
    may_tighten=_BUCKET_RESTORE.may_tighten | _GRANTS,
    has_namesakes=True,
)
_PROMOTION = Contract(
    carries=_declared("mirror"),
    may_tighten=_GRANTS,
    renews={"version id"},
    adds={"history"},
    names_callers=True,
    has_namesakes=True,
)


def _at_second_site(chain):
    site = chain.sites.new_site()
    site.start()
    create_callers(site)
    return replace(chain.store, site=site)


def _back_up(chain, site):
    backup = chain.sites.new_path("backup")
    site.run("backup", "create", backup, "--no-encryption")
    return backup


def _restore_buckets(chain, source, target):
    words = ("restore", _back_up(chain, source.site), _ACCEPT_READERS)
    return [
        target.site.run(*words, "--bucket", name, "--into", target.names[first])
        for first, name in source.names.items()
    ]


@move
def growth(chain):
    """Start a single node with further drives."""
    site = chain.store.site
    site.stop()
    site.use_drives()
    site.start()
    yield Result(chain.store, _EVERYTHING, [])


@move
def drive_restore(chain):
    site = chain.sites.new_site()
    site.use_drives()
    yield from _restore_cluster(chain, site)


@move
def cluster_restore(chain):
    yield from _restore_cluster(chain, chain.sites.new_site())


def _restore_cluster(chain, site):
    site.master_keys = chain.store.site.master_keys
    output = site.restore(_back_up(chain, chain.store.site))
    omitted = {table.life.aspect for table in ALL_TABLES if not table.life.restore.is_carried}
    contract = replace(_EVERYTHING, carries=_ALL_ASPECTS - omitted, may_tighten={"lifecycle_pause"})
    yield Result(replace(chain.store, site=site), contract, [output])


@move
def bucket_restore(chain):
    target = chain.store.renamed("restored")
    outputs = _restore_buckets(chain, chain.store, target)
    yield Result(target, _BUCKET_RESTORE, outputs)


@move
def bucket_restore_elsewhere(chain):
    target = _at_second_site(chain)
    site, own_keys = target.site, target.site.master_keys
    _restart(site, [*chain.store.site.master_keys, *own_keys])
    outputs = _restore_buckets(chain, chain.store, target)
    site.master_keys = own_keys
    yield Result(target, _BUCKET_RESTORE_ELSEWHERE, outputs)


@move
def import_(chain):
    target, owners = _at_second_site(chain), chain.store.owners()
    outputs = []
    for account in sorted(set(owners.values())):
        buckets = [f"--bucket={name}" for name, owner in owners.items() if owner == account]
        words = ("import", "--from", chain.store.site.node.endpoint, "--account", account)
        outputs.append(target.site.run(*words, *buckets, key=key_of(account), exit_codes=(0, 1)))
    contract = Contract(
        carries=_declared("imports"),
        may_tighten=_GRANTS | {"object_encryption"},
        renews={"version id"},
        has_namesakes=True,
    )
    yield Result(target, contract, outputs)


@move
def fork(chain):
    source, target = chain.store, chain.store.renamed("fork")
    flags = ("--keep-encryption", _ACCEPT_READERS)
    outputs = [
        run_as(source.site, owner, "bucket", "fork", name, f"{name}-fork", *flags)
        for name, owner in source.owners().items()
    ]
    contract = Contract(carries=_declared("fork"), renews={"version id"}, keeps_denies=False)
    yield Result(target, contract, outputs)


@move
def rollback(chain):
    site, snapshot, outputs = chain.store.site, f"step-{len(chain.stores)}", []
    for bucket, owner in chain.store.owners().items():
        run_as(site, owner, "snapshot", "create", bucket, snapshot)
        _replace_objects(site, owner, bucket)
        words = ("snapshot", "rollback", bucket, snapshot, "--yes", "--keep-encryption")
        outputs.append(run_as(site, owner, *words))
    contract = Contract(
        carries=_ALL_ASPECTS - {"object_locks"},
        may_tighten={"object_acls", "lifecycle_pause"},
        renews={"version id", "time"},
        adds={"versions", "history"},
        keeps_cluster=True,
    )
    yield Result(chain.store, contract, outputs)


def _replace_objects(site, owner, bucket):
    """Overwrite or delete every object, and add another."""
    with Connection(site, owner) as connection:
        for number, key in enumerate(connection.succeed("GET", bucket).xml().iter("Key")):
            is_deleted = number % 2 or key.text == CUSTOMER_ENCRYPTED
            connection.succeed("DELETE" if is_deleted else "PUT", bucket, key.text)
        connection.succeed("PUT", bucket, "mistake")


def _restart(site, master_keys):
    site.stop()
    site.master_keys = master_keys
    site.start()


@move
def key_rotation(chain):
    site, new_key = chain.store.site, secrets.token_hex(32)
    _restart(site, [*site.master_keys, new_key])
    output = site.run("master-key", "rotate")
    site.master_keys = [new_key]
    yield Result(chain.store, _EVERYTHING, [output])


@move
def upgrade(chain):
    site = chain.store.site
    assert site.node.status()["version"] == "0.9.0"
    site.stop()
    site.program = REPOSITORY
    site.start()
    yield Result(chain.store, _EVERYTHING, [])


def _add_mirrors(source, target, *flags):
    rows = []
    for bucket, owner in source.owners().items():
        words = ("mirror", "create", bucket, "--from", source.site.node.endpoint, *flags)
        rows += target.site.run(*words, key=key_of(owner))
    _on_mirrors(target, "wait")
    return rows


def _on_mirrors(store, command, *flags):
    store.site.start()
    replies = [store.site.run("mirror", command, name, *flags) for name in store.names.values()]
    return [row for reply in replies for row in reply]


@move
def promotion(chain):
    """Fail over while the source is down."""
    target = _at_second_site(chain)
    yield Result(target, replace(_PROMOTION, is_mirror=True), _add_mirrors(chain.store, target))
    yield Result(target, _PROMOTION, _on_mirrors(target, "promote", "--yes", "--timeout", "1s"))


@move
def adoption(chain):
    """Switch back to the last site that has these buckets, or else to one with public buckets."""
    source = chain.store
    former = [one for one in chain.stores if one.site != source.site and one.names == source.names]
    target = former[-1] if former else _with_public_buckets(chain)
    target.site.start()
    contract = replace(
        _PROMOTION,
        may_tighten=_GRANTS | {"object_encryption"},
        adds={"history", "versions", "uploads"},
        revives=chain.first_facts,
        has_own_versions=True,
        has_namesakes=False,
    )
    yield Result(target, replace(contract, is_mirror=True), _add_mirrors(source, target, "--adopt"))
    source.site.start()
    flags = () if former else ("--allow-namesakes",)
    yield Result(target, contract, _on_mirrors(target, "promote", "--yes", *flags))


def _with_public_buckets(chain):
    target = _at_second_site(chain)
    for bucket, owner in chain.store.owners().items():
        s3 = boto_client(target.site, caller=owner)
        s3.create_bucket(Bucket=bucket)
        s3.delete_public_access_block(Bucket=bucket)
        s3.delete_bucket_ownership_controls(Bucket=bucket)
        s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
        public = allow("s3:*", f"arn:aws:s3:::{bucket}/*", Principal="*")
        s3.put_bucket_policy(Bucket=bucket, Policy=policy(public))
        for key in ("stale", "private/file"):
            s3.put_object(Bucket=bucket, Key=key, Body=b"private", ACL="public-read")
    return target


@move
def mirror_removal(chain):
    target = _at_second_site(chain)
    _add_mirrors(chain.store, target)
    contract = replace(_PROMOTION, carries={"object_encryption"})
    yield Result(target, contract, _on_mirrors(target, "delete", "--yes"))


@move
def mirror_restore(chain):
    """Restore the buckets from a backup of their mirrors."""
    mirrors = _at_second_site(chain)
    _add_mirrors(chain.store, mirrors)
    for bucket in mirrors.names.values():  # Otherwise the restore reports the mirror's own history.
        run_as(mirrors.site, "root", "bucket", "history", bucket, "--disable")
    target = mirrors.renamed("restored")
    outputs = _restore_buckets(chain, mirrors, target)
    _on_mirrors(mirrors, "pause")
    # The mirrors still exist, so their own settings are the limit. A mirror grants nothing.
    limited = {"public_access_block", "ownership", "cors"}
    contract = replace(
        _BUCKET_RESTORE_ELSEWHERE,
        carries=_BUCKET_RESTORE.carries & _PROMOTION.carries,
        may_tighten=_BUCKET_RESTORE_ELSEWHERE.may_tighten | limited,
    )
    yield Result(target, contract, outputs)


def import_bucket(source, target, bucket):
    words = ("import", "--from", source.node.endpoint, "--bucket", bucket)
    return target.run(*words, key=key_of("root"), exit_codes=(0, 1))


def mirror_and_promote(source, target, bucket):
    target.run("mirror", "create", bucket, "--from", source.node.endpoint, key=key_of("root"))
    target.run("mirror", "wait", bucket)
    return target.run("mirror", "promote", bucket, "--yes")[0]

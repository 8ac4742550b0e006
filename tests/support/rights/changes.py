"""Draws the changes that follow the first sessions, and that only a mirror's source gets."""

from tests.support.rights.steps import ROOT, Command, Request
from tests.support.rights.worlds import MAPPED_GROUPS


def _grant(world):
    return world.grant(_identity(world))


def _deny(world):
    policy = world.policies.identity_policy(["Deny"])
    return _identity(world).command("set-policy", "later -", policy)


def _replace_access(world):
    return _identity(world).command("set-access", world.policies.access_flags(("read",)))


def _disable(world):
    return _identity(world).command("disable")


def _delete(world):
    return _identity(world).command("delete", "--force --yes")


def _change_membership(world):
    verb = world.random.choice(("add-user", "remove-user"))
    return world.random.choice(world.groups).command(verb, world.random.choice(world.users).name)


def _edit_policy(world):
    account = world.random.choice((ROOT, world.buckets[0].account))
    line = f"policy set {world.random.choice(world.managed)} - --account {account}"
    return Command(line, world.policies.identity_policy())


def _end_key(world):
    key = world.random.choice([*world.keys, *_account_keys(world)])
    if key.user and world.chance(0.5):
        return key.user.command("key disable", key.access_key)
    return Command(f"key delete {key.access_key} --yes")


def _limit_key(world):
    key = world.random.choice(_account_keys(world))
    return Command(f"key limit {key.access_key} {world.policies.access_flags()}")


def _unmap(world):
    return Command(f"issuer unmap <issuer> --group {world.random.choice(MAPPED_GROUPS)}")


def _remap(world):
    return world.mapping(world.random.choice(("--group staff", "--group guests", "--everyone")))


def _restrict_issuer(world):
    lines = ("set <issuer> --no-match-policy-names", "disable-sign-in <issuer>")
    return Command(f"issuer {world.random.choice((*lines, 'delete <issuer> --yes'))}")


def _configure_bucket(world):
    bucket = world.buckets[0]
    if world.chance(0.2):
        return Request("DELETE", bucket, selector="policy")
    settings = (world.bucket_policy, world.bucket_policy, world.bucket_acl, world.block)
    return world.random.choice(settings)(bucket)


def _account_keys(world):
    """Prefer the key of the account that owns the first bucket."""
    keys = [key for key in world.keys if not key.user]
    return keys + [key for key in keys if key.account == world.buckets[0].account] * 2


def _identity(world):
    return world.random.choice([*world.users, *world.users, *world.groups, *world.roles])


_CHANGES = (
    *(_unmap, _end_key, _deny, _configure_bucket, _disable, _remap, _edit_policy),
    *(_replace_access, _restrict_issuer, _delete, _limit_key, _change_membership, _grant),
)


def changes(world, count):
    """Return ``count`` steps. Consecutive seeds begin with each kind of change in turn."""
    kinds = [_CHANGES[world.seed % len(_CHANGES)], *world.random.choices(_CHANGES, k=count)]
    return [kind(world) for kind in kinds[:count]]

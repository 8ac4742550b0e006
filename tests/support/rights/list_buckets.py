"""Checks the buckets that ListBuckets gives to users and roles."""

from tests.support.rights.explanations import explain
from tests.support.rights.probes import can_locate, listed_buckets


def check_list_buckets(observation, *, is_minio_mode):
    for caller in observation.identities:
        listed = listed_buckets(observation.connections[caller])
        title = f"ListBuckets gives {caller} {403 if listed is None else sorted(listed)}"
        own = [bucket for bucket in observation.world.buckets if bucket.account == caller.account]
        answer = explain(observation.site, caller.identity, "s3:ListAllMyBuckets")
        is_denied = bool(answer["statement"])
        if answer["is_allowed"]:
            observation.verdict.note("ListBuckets: all")
            is_complete = listed == {bucket.name for bucket in own}
            observation.verdict.require(is_complete, f"{title}, although it may list all")
        elif is_denied and not is_minio_mode:
            observation.verdict.require(listed is None, f"{title}, despite a Deny")
        else:
            _check_use(observation, caller, title, own, listed or set(), is_minio_mode)
            if not is_denied:
                _check_grants(observation, caller, title, own, listed or set())


def _browsed(observation, caller):
    return {probe.bucket for probe in observation.allowed[caller] if probe.ability == "list"}


def _check_use(observation, caller, title, own, listed, is_minio_mode):
    """Each listed bucket must be of use to the caller."""
    connection = observation.connections[caller]
    usable = {
        bucket.name
        for bucket in own
        if bucket in _browsed(observation, caller)
        or can_locate(connection, bucket)
        # MinIO selects the buckets by the caller's own policies, whatever a bucket's policy denies.
        or (is_minio_mode and observation.site.has_policy(bucket))
    }
    observation.verdict.require(listed <= usable, f"{title}, but it can use only {sorted(usable)}")


def _check_grants(observation, caller, title, own, listed):
    """Each bucket that `add-access` has opened must be listed."""
    policies = observation.site.json(caller.identity.command("show").line)["InlinePolicies"]
    grants = str([policy for policy in policies if policy["PolicyName"] == "bucket-access"])
    for bucket in _browsed(observation, caller).intersection(own):
        if bucket.name in grants:
            observation.verdict.note("ListBuckets: granted by name")
            fault = f"{title}, but it can list {bucket.name}"
            observation.verdict.require(bucket.name in listed, fault)

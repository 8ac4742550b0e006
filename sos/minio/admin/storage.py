"""The calls of ``mc admin info`` and ``mc quota``."""

from typing import Annotated, Any, Literal

from msgspec import Meta, Struct

from sos import __version__
from sos.catalog.rules.feed.webhooks import webhook_names
from sos.catalog.schema.commands import SetBucketQuota
from sos.catalog.schema.feed.webhooks import minio_arn
from sos.catalog.schema.model import BucketRecord, Quota
from sos.iam.scope import Scope
from sos.link.protocol import NodeState
from sos.minio.admin.errors import XMinioAdminInvalidArgument
from sos.minio.admin.routes import route, signed
from sos.s3.access.administration import bucket_denial
from sos.s3.access.buckets.rules_cache import read_rules
from sos.s3.errors import AccessDenied, NoSuchBucket
from sos.shared.iam_shapes import date_of

_Bytes = Annotated[int, Meta(ge=0, le=2**62)]
_BucketName = Annotated[str, Meta(max_length=63)]


class ServerInfo(Struct, frozen=True):
    """The part of ``mc admin info`` that the catalog holds."""

    usage: dict[str, Any]
    region: str
    webhooks: tuple[str, ...]

    def document(self, state: NodeState, uptime_s: int) -> object:
        """Return the JSON of ``mc admin info``.

        A gateway knows which other members are reachable, but not their disks or uptimes.
        """
        network = {
            member.name: "online" if member.is_reachable else "offline" for member in state.members
        }
        servers: list[dict[str, object]] = []
        for member in state.members:
            servers.append({"endpoint": member.name, "state": network[member.name]})
            if member.node == state.node:
                servers[-1] |= {
                    "version": f"SOS {__version__}",
                    "network": network,
                    "uptime": uptime_s,
                }
        return {
            "mode": "online",
            "region": self.region,
            "sqsARN": [minio_arn(name, self.region) for name in self.webhooks],
            "deploymentID": state.cluster_id.hex(),
            "buckets": {"count": self.usage["bucketsCount"]},
            "objects": {"count": self.usage["objectsCount"]},
            "usage": {"size": self.usage["objectsTotalSize"]},
            "backend": {"backendType": "FS"},
            "servers": servers,
        }


@route("GET info", "ServerInfo", identities=False)
def server_info(scope: Scope) -> ServerInfo:
    """Return the usage, the region and the webhooks. Only the root account may make this call."""
    require_root_account(scope)
    return ServerInfo(data_usage(scope), scope.view.formation().region, webhook_names(scope.view))


@route("GET datausageinfo", "DataUsageInfo", identities=False)
def data_usage(scope: Scope) -> dict[str, Any]:
    """Return the usage of the buckets that the caller's account owns."""
    view = scope.view
    usages = {
        bucket.name: view.usage(bucket)
        for bucket in view.buckets()
        if bucket.owner == scope.account
    }
    return {
        "lastUpdate": date_of(scope.now_ms),
        "bucketsCount": len(usages),
        "objectsCount": sum(usage.object_count for usage in usages.values()),
        "objectsTotalSize": sum(usage.size_bytes for usage in usages.values()),
        "bucketsSizes": {name: usage.size_bytes for name, usage in usages.items()},
        "bucketsUsageInfo": {
            name: {
                "size": usage.size_bytes,
                "objectsCount": usage.object_count,
                "versionsCount": usage.charged_objects,
            }
            for name, usage in usages.items()
        },
    }


@route("GET get-bucket-quota", "GetBucketQuota", identities=False)
def get_quota(scope: Scope, *, bucket: _BucketName) -> object:
    limit = (_own_bucket(scope, bucket).quota or Quota()).size_bytes
    if limit is None:
        return {"quota": 0, "size": 0}
    return {"quota": limit, "size": limit, "quotatype": "hard"}


def _check_denies(scope: Scope, arguments: dict[str, Any]) -> None:
    """Apply the same Denies as to `sos bucket quota`."""
    actor = signed(scope)
    bucket = scope.view.bucket(arguments["bucket"])
    if bucket is None or bucket.owner != scope.account:
        return  # The call itself refuses these.
    rules = read_rules(scope.view, bucket)
    if reason := bucket_denial(actor.caller, actor.context, rules, "s3:putbucketpolicy"):
        raise AccessDenied(message=f"Setting a quota counts as s3:PutBucketPolicy, and {reason}.")


@route("PUT set-bucket-quota", "SetBucketQuota", identities=False, check=_check_denies)
def set_quota(
    scope: Scope,
    *,
    bucket: _BucketName,
    quota: _Bytes = 0,
    size: _Bytes = 0,
    quotatype: Literal["hard"] = "hard",
    rate: int = 0,
    requests: int = 0,
) -> SetBucketQuota | None:
    """Return the command to propose, unless the bucket has this quota."""
    require_root_account(scope)  # Quotas are the operator's limits on the other accounts.
    if rate or requests:
        raise XMinioAdminInvalidArgument(message=f"A {quotatype} quota limits only the size.")
    limit = size or quota or None
    if limit == (_own_bucket(scope, bucket).quota or Quota()).size_bytes:
        return None
    return SetBucketQuota(bucket=bucket, quota=Quota(size_bytes=limit), keeps_object_count=True)


def _own_bucket(scope: Scope, name: str) -> BucketRecord:
    record = scope.view.bucket(name)
    if record is None:
        raise NoSuchBucket(name)
    if record.owner != scope.account:
        raise AccessDenied(message="Another account owns the bucket. Use `sos bucket quota`.")
    return record


def require_root_account(scope: Scope) -> None:
    """Refuse a call about the whole cluster from another account. Raises: AccessDenied."""
    if scope.account:
        raise AccessDenied(message="Access Denied: only the root account can make this call.")

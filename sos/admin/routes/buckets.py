"""The routes that manage the buckets of every account."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from sos.admin.audit import Audit
from sos.admin.messages import Response, json_response
from sos.admin.replies import DeletionPosition
from sos.admin.routes.table import ROUTES, Page
from sos.admin.routing import Call
from sos.admin.stores.buckets import QuotaChange
from sos.admin.stores.keys import ROOT_ACCOUNT
from sos.base.admin_actions import Admin
from sos.base.errors import Conflict
from sos.catalog.schema.feed.changes import KEEP_MAX_S

_Name = Annotated[str, Meta(min_length=1, max_length=63, description="The name of the bucket.")]
_Limit = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]


class ExistingBucket(Struct, frozen=True, forbid_unknown_fields=True):
    name: _Name


class NewBucket(Struct, frozen=True, forbid_unknown_fields=True):
    name: _Name
    account: Annotated[str, Meta(description="The account that owns the bucket.")] = ROOT_ACCOUNT


class Deletion(Struct, frozen=True, forbid_unknown_fields=True):
    name: _Name
    force: Annotated[
        bool, Meta(description="Also delete all objects, versions and delete markers.")
    ] = False
    position: Annotated[
        DeletionPosition | None, Meta(description="The `position` of the previous response.")
    ] = None


class PublicPrefix(Struct, frozen=True, forbid_unknown_fields=True):
    name: _Name
    prefix: Annotated[str, Meta(description="Only keys that start with this text.")] = ""


class NewQuota(Struct, frozen=True, forbid_unknown_fields=True):
    name: _Name
    bytes: Annotated[
        _Limit | UnsetType | None, Meta(description="The byte limit, or null to remove it.")
    ] = UNSET
    objects: Annotated[
        _Limit | UnsetType | None, Meta(description="The object limit, or null to remove it.")
    ] = UNSET


class BucketErasure(Struct, frozen=True, forbid_unknown_fields=True):
    name: _Name
    enabled: Annotated[bool, Meta(description="False opts the bucket out of erasure coding.")]
    resume: Annotated[bool, Meta(description="Continue to wait for the previous request.")] = False


class NewFeed(Struct, frozen=True, forbid_unknown_fields=True):
    name: _Name
    keep_s: Annotated[
        Annotated[int, Meta(ge=1, le=KEEP_MAX_S)] | None,
        Meta(description="How long to keep events, in seconds. Default: unchanged, or 7 days."),
    ] = None


async def _described(call: Call, name: str) -> Response:
    return json_response(asdict(await call.stores.buckets.describe(name)))


@ROUTES.route(
    "GET", "/buckets", body=Page, needs=Admin.BUCKETS, audit=Audit("bucket.list", is_polled=True)
)
async def list_buckets(call: Call, page: Page) -> Response:
    """Return one page of `buckets`, with their usage. An empty page ends the listing."""
    rows = await call.stores.buckets.list_buckets(page.after)
    return json_response({"buckets": [asdict(row) for row in rows]})


@ROUTES.route(
    "GET",
    "/buckets/info",
    body=ExistingBucket,
    needs=Admin.BUCKETS,
    audit=Audit("bucket.info", arguments=("name",)),
)
async def describe_bucket(call: Call, bucket: ExistingBucket) -> Response:
    """Return a bucket as `sos bucket show --json` shows it. An unknown bucket gives 404."""
    return await _described(call, bucket.name)


@ROUTES.route(
    "POST",
    "/buckets",
    body=NewBucket,
    needs=Admin.BUCKETS,
    audit=Audit("bucket.create", arguments=("name", "account")),
)
async def create_bucket(call: Call, bucket: NewBucket) -> Response:
    """Create a bucket as CreateBucket does, and return it. A name that is taken gives 409."""
    if not await call.stores.buckets.create(bucket.name, bucket.account):
        owner = (await call.stores.buckets.describe(bucket.name)).account
        raise Conflict(f"the bucket {bucket.name} already exists, in the account {owner}")
    return await _described(call, bucket.name)


@ROUTES.route(
    "POST",
    "/buckets/delete",
    body=Deletion,
    needs=Admin.BUCKETS,
    audit=Audit("bucket.delete", arguments=("name", "force"), result=("state",), is_polled=True),
)
async def delete_bucket(call: Call, deletion: Deletion) -> Response:
    """Delete a bucket and its unfinished uploads, or take the next steps toward that.

    While the `state` of the response is `checking` or `deleting`, repeat the request with the
    response's `position`. The final state is `deleted`. A bucket with a locked version gives 409,
    as does a bucket with objects, snapshots or history unless `force` is set.
    """
    progress = await call.stores.buckets.delete(
        deletion.name, force=deletion.force, position=deletion.position
    )
    return json_response({"name": deletion.name, **asdict(progress)})


@ROUTES.route(
    "POST",
    "/buckets/public",
    body=PublicPrefix,
    needs=Admin.BUCKETS,
    audit=Audit("bucket.public", arguments=("name", "prefix")),
)
async def make_public(call: Call, public: PublicPrefix) -> Response:
    """Let everyone read the objects of a bucket, or those below a prefix. Returns the bucket."""
    await call.stores.buckets.make_public(public.name, public.prefix)
    return await _described(call, public.name)


@ROUTES.route(
    "POST",
    "/buckets/private",
    body=ExistingBucket,
    needs=Admin.BUCKETS,
    audit=Audit("bucket.private", arguments=("name",), result=("is_public",)),
)
async def make_private(call: Call, bucket: ExistingBucket) -> Response:
    """Undo `/buckets/public`. The returned bucket's `public_grants` name what is still public."""
    await call.stores.buckets.make_private(bucket.name)
    return await _described(call, bucket.name)


@ROUTES.route(
    "POST",
    "/buckets/allow-namesakes",
    body=ExistingBucket,
    needs=Admin.BUCKETS,
    audit=Audit("bucket.allow_namesakes", arguments=("name",), result=("allowed",)),
)
async def allow_namesakes(call: Call, bucket: ExistingBucket) -> Response:
    """Apply the Allows and exemptions of a policy from another cluster to the same names here."""
    allowed, missing = await call.stores.buckets.allow_namesakes(bucket.name)
    return json_response({"allowed": allowed, "missing": missing})


@ROUTES.route(
    "POST",
    "/buckets/quota",
    body=NewQuota,
    needs=Admin.BUCKETS,
    audit=Audit("bucket.quota", arguments=NewQuota.__struct_fields__),
)
async def set_quota(call: Call, quota: NewQuota) -> Response:
    """Change the quota of a bucket, and return the bucket. An omitted limit stays as it is."""
    change = QuotaChange()
    if quota.bytes is not UNSET:
        change["bytes"] = quota.bytes
    if quota.objects is not UNSET:
        change["objects"] = quota.objects
    await call.stores.buckets.set_quota(quota.name, change)
    return await _described(call, quota.name)


@ROUTES.route(
    "POST",
    "/buckets/erasure",
    body=BucketErasure,
    needs=Admin.BUCKETS,
    audit=Audit("bucket.erasure", arguments=BucketErasure.__struct_fields__, result=("state",)),
)
async def set_bucket_erasure(call: Call, new: BucketErasure) -> Response:
    """Opt a bucket out of erasure coding, or back in. New blobs follow the setting at once.

    While the `state` of the response is `marking`, repeat the request on the same node with
    `resume`. In the state `done`, the existing blobs follow it too, unless they are encoded.
    """
    is_done = await call.stores.exemptions.advance(
        new.name, is_exempt=not new.enabled, resumes=new.resume
    )
    return json_response({"name": new.name, "state": "done" if is_done else "marking"})


async def _feed(call: Call, name: str) -> Response:
    return json_response(
        {"name": name, **asdict((await call.stores.buckets.describe(name)).changes)}
    )


@ROUTES.route(
    "GET",
    "/buckets/changes",
    body=ExistingBucket,
    needs=Admin.BUCKETS,
    audit=Audit("bucket.changes.status", arguments=("name",)),
)
async def describe_feed(call: Call, bucket: ExistingBucket) -> Response:
    """Return the state of a bucket's change feed, as `sos bucket changes show --json` does."""
    return await _feed(call, bucket.name)


@ROUTES.route(
    "POST",
    "/buckets/changes/enable",
    body=NewFeed,
    needs=Admin.BUCKETS,
    audit=Audit("bucket.changes.enable", arguments=NewFeed.__struct_fields__),
)
async def enable_feed(call: Call, feed: NewFeed) -> Response:
    """Enable a bucket's change feed or change its retention, and return the feed's state."""
    await call.stores.buckets.set_feed(feed.name, feed.keep_s)
    return await _feed(call, feed.name)


@ROUTES.route(
    "POST",
    "/buckets/changes/disable",
    body=ExistingBucket,
    needs=Admin.BUCKETS,
    audit=Audit("bucket.changes.disable", arguments=("name",)),
)
async def disable_feed(call: Call, bucket: ExistingBucket) -> Response:
    """Disable a bucket's change feed, and return the feed's state."""
    await call.stores.buckets.set_feed(bucket.name, 0)
    return await _feed(call, bucket.name)

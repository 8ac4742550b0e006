"""The routes that manage the buckets of every account."""

from msgspec.structs import asdict

from sos.admin.operations import buckets as ops
from sos.admin.operations.declaration import Page
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call
from sos.admin.stores.object_acls import THOROUGH_ROWS
from sos.base.errors import Conflict


@ROUTES.serves(ops.LIST_BUCKETS)
async def list_buckets(call: Call, page: Page) -> ops.BucketPage:
    """Return one page of `buckets`, with their usage. An empty page ends the listing."""
    rows = await call.stores.buckets.list_buckets(page.after)
    return ops.BucketPage(buckets=rows)


@ROUTES.serves(ops.DESCRIBE_BUCKET)
async def describe_bucket(call: Call, bucket: ops.ExistingBucket) -> ops.BucketRow:
    """Return a bucket as `sos bucket list --json` shows it. An unknown bucket gives 404."""
    return await call.stores.buckets.inspect(bucket.name)


@ROUTES.serves(ops.DESCRIBE_SETTINGS)
async def describe_settings(call: Call, bucket: ops.ExistingBucket) -> ops.Settings:
    """Return all `settings` in words. A Deny of reading a document hides its `lines`."""
    settings = await call.stores.buckets.settings(bucket.name, call.caller.login)
    return ops.Settings(settings)


@ROUTES.serves(ops.LIST_ACCESS)
async def list_access(call: Call, question: ops.AccessQuestion) -> ops.AccessPage:
    """Return a page of those who have `access` to a bucket. The last page has an empty `next`."""
    identities = await call.stores.identities()
    return await identities.access_to(question.name, question.after)


@ROUTES.serves(ops.CREATE_BUCKET)
async def create_bucket(call: Call, bucket: ops.NewBucket) -> ops.BucketRow:
    """Create a bucket as CreateBucket does, and return it. A name that is taken gives 409."""
    if not await call.stores.buckets.create(bucket.name, bucket.account):
        owner = (await call.stores.buckets.describe(bucket.name)).account
        raise Conflict(f"the bucket {bucket.name} already exists, in the account {owner}")
    return await call.stores.buckets.describe(bucket.name)


@ROUTES.serves(ops.DELETE_BUCKET)
async def delete_bucket(call: Call, deletion: ops.Deletion) -> ops.DeletionProgress:
    """Delete a bucket and its unfinished uploads, or take the next steps toward that.

    While the `state` of the response is `checking` or `deleting`, repeat the request with the
    response's `position`. The final state is `deleted`. A bucket with a locked version gives 409,
    as does a bucket with objects, snapshots or history unless `force` is set.
    """
    return await call.stores.buckets.delete(
        deletion.name, force=deletion.force, position=deletion.position
    )


@ROUTES.serves(ops.MAKE_PUBLIC)
async def make_public(call: Call, public: ops.PublicPrefix) -> ops.BucketRow:
    """Let everyone read the objects of a bucket, or those below a prefix. Returns the bucket."""
    await call.stores.buckets.make_public(public.name, public.prefix)
    effects = (await call.stores.identities()).effects
    call.notices.extend(await effects.of_publishing(public.name, public.prefix, call.caller))
    return await call.stores.buckets.describe(public.name)


@ROUTES.serves(ops.MAKE_PRIVATE)
async def make_private(call: Call, bucket: ops.ExistingBucket) -> ops.BucketRow:
    """Undo `/buckets/public`. The returned bucket's `public_grants` name what is still public."""
    await call.stores.buckets.make_private(bucket.name)
    row = await call.stores.buckets.describe(bucket.name, rows_max=THOROUGH_ROWS)
    if not row.is_public:  # Otherwise the row names the grants.
        effects = (await call.stores.identities()).effects
        call.notices.extend(await effects.of_unpublishing(bucket.name, call.caller))
    return row


@ROUTES.serves(ops.ALLOW_NAMESAKES)
async def allow_namesakes(call: Call, bucket: ops.ExistingBucket) -> ops.Namesakes:
    """Apply the Allows and exemptions of a policy from another cluster to the same names here."""
    allowed, missing = await call.stores.buckets.allow_namesakes(bucket.name)
    return ops.Namesakes(allowed=allowed, missing=missing)


@ROUTES.serves(ops.SET_QUOTA)
async def set_quota(call: Call, quota: ops.NewQuota) -> ops.BucketRow:
    """Change the quota of a bucket, and return the bucket. An omitted limit stays as it is."""
    await call.stores.buckets.set_quota(quota.name, quota)
    return await call.stores.buckets.describe(quota.name)


@ROUTES.serves(ops.SET_BUCKET_ERASURE)
async def set_bucket_erasure(call: Call, new: ops.BucketErasure) -> ops.ErasureProgress:
    """Opt a bucket out of erasure coding, or back in. New blobs follow the setting at once.

    While the `state` of the response is `marking`, repeat the request on the same node with
    `resume`. In the state `done`, the existing blobs follow it too, unless they are encoded.
    """
    is_done = await call.stores.exemptions.advance(
        new.name, is_exempt=not new.enabled, resumes=new.resume
    )
    return ops.ErasureProgress(name=new.name, state="done" if is_done else "marking")


async def _feed(call: Call, name: str) -> ops.NamedFeed:
    bucket = await call.stores.buckets.describe(name)
    return ops.NamedFeed(name=name, **asdict(bucket.changes))


@ROUTES.serves(ops.DESCRIBE_FEED)
async def describe_feed(call: Call, bucket: ops.ExistingBucket) -> ops.NamedFeed:
    """Return the state of a bucket's change feed, as `sos bucket changes show --json` does."""
    return await _feed(call, bucket.name)


@ROUTES.serves(ops.ENABLE_FEED)
async def enable_feed(call: Call, feed: ops.NewFeed) -> ops.NamedFeed:
    """Enable a bucket's change feed or change its retention, and return the feed's state."""
    await call.stores.buckets.set_feed(feed.name, feed.keep_s)
    return await _feed(call, feed.name)


@ROUTES.serves(ops.DISABLE_FEED)
async def disable_feed(call: Call, bucket: ops.ExistingBucket) -> ops.NamedFeed:
    """Disable a bucket's change feed, and return the feed's state."""
    await call.stores.buckets.set_feed(bucket.name, 0)
    return await _feed(call, bucket.name)

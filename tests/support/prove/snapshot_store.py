"""An in-memory S3 with SOS's snapshots, diffs, forks and rollbacks, and faulty variants."""

from copy import replace

from tests.support.prove.memory_store import Response, refusal
from tests.support.prove.transaction_store import TransactionStore, json_response


def _alias(bucket, name):
    return f"{bucket}--{name}-s3alias"


class SnapshotStore(TransactionStore):
    """A correct store. A snapshot is a bucket under its alias, and a task ends when polled."""

    def __init__(self):
        super().__init__()
        self.tasks = []  # the target and the final objects of each

    def _answer(self, request):
        for name in ("snapshots", "diff", "fork", "rollback", "task"):
            if f"sos-{name}" in request.query:
                if request.bucket not in self.buckets:
                    return refusal(404, "NoSuchBucket")
                handler = getattr(self, f"{request.method.lower()}_{name}")
                call = request.headers.get("amz-sdk-invocation-id", object())
                if call not in self.results:
                    self.results[call] = handler(request.bucket, request.query)
                return self.results[call]
        return super()._answer(request)

    def get_snapshots(self, bucket, query):
        aliases = [name for name in self.buckets if name.startswith(f"{bucket}--")]
        names = [alias.partition("--")[2].removesuffix("-s3alias") for alias in aliases]
        return json_response(
            snapshots=[{"name": name, "alias": _alias(bucket, name)} for name in names]
        )

    def put_snapshots(self, bucket, query):
        self.buckets[_alias(bucket, query["name"])] = self.capture(self.buckets[bucket])
        return json_response(name=query["name"])

    def delete_snapshots(self, bucket, query):
        self.buckets.pop(_alias(bucket, query["name"]), None)
        return Response(status=204)

    def get_diff(self, bucket, query):
        changes = self.changes(self.buckets[_alias(bucket, query["from"])], self.buckets[bucket])
        keys = [key for key in changes if key.startswith(query["prefix"])]
        return json_response(changes=[{"key": key, "change": changes[key]} for key in keys])

    def post_fork(self, bucket, query):
        return self._start(query["target"], _alias(bucket, query["snapshot"]))

    def post_rollback(self, bucket, query):
        self.put_snapshots(bucket, {"name": f"undo{len(self.tasks)}"})
        return self._start(bucket, _alias(bucket, query["snapshot"]))

    def _start(self, target, alias):
        self.tasks.append((target, dict(self.buckets[alias])))
        return json_response(id=str(len(self.tasks) - 1), state="applying")

    def get_task(self, bucket, query):
        target, objects = self.tasks[int(query["id"])]
        self.buckets[target] = objects
        return json_response(state="done", undo_snapshot=f"undo{query['id']}")

    def capture(self, objects):
        return dict(objects)

    def changes(self, old, new):
        return {
            key: "added" if key not in old else "changed" if key in new else "deleted"
            for key in old | new
            if old.get(key) != new.get(key)
        }


class SnapshotFollowsBucket(SnapshotStore):
    def capture(self, objects):
        return objects


class SnapshotLosesBytes(SnapshotStore):
    def capture(self, objects):
        return {key: replace(one, body=bytes(len(one.body))) for key, one in objects.items()}


class DiffOmitsDeletes(SnapshotStore):
    def changes(self, old, new):
        return {key: change for key, change in super().changes(old, new).items() if key in new}


class PublishesForkEarly(SnapshotStore):
    def post_fork(self, bucket, query):
        self.buckets[query["target"]] = {}
        return super().post_fork(bucket, query)


class ShowsHalfRollback(SnapshotStore):
    """Restores the old keys at the start, and removes the added keys at the end."""

    def post_rollback(self, bucket, query):
        response = super().post_rollback(bucket, query)
        self.buckets[bucket] |= self.buckets[_alias(bucket, query["snapshot"])]
        return response

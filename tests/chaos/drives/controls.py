"""Changes the store without the model's knowledge, or the reverse. Each check must notice."""

import pytest

from tests.support.cluster.objects import BUCKET


def run_controls(operator):
    """Damage a healthy store of several drives. It is of no use afterwards."""
    _false_reports(operator.store)
    _wrong_objects(operator.client)
    _lost_files(operator.store)


def _false_reports(store):
    status, facts = store.status(), store.model.facts()
    first, *others = status["drives"]
    lies = {
        "path": "/another",
        "device": "/dev/another",
        "state": "hung",
        "total_bytes": first["total_bytes"] * 2,
        "free_bytes": first["free_bytes"] // 2,
    }
    for field, lie in lies.items():
        false = status | {"drives": [first | {field: lie}, *others]}
        found = store.model.differences(false, facts, is_full=False)
        assert any(str(lie) in text for text in found), f"a false {field} passed"


def _wrong_objects(client):
    key, size_bytes = next(iter(client.sizes.items()))
    client.s3.put_object(Bucket=BUCKET, Key=key, Body=bytes(size_bytes))
    with pytest.raises(AssertionError, match="has wrong bytes"):
        client.check()
    client.s3.delete_object(Bucket=BUCKET, Key=key)
    with pytest.raises(AssertionError, match="the listing differs"):
        client.check()


def _lost_files(store):
    """The last status stands in for the stopped store, which would otherwise repair the files."""
    status = store.status()
    store.stop()
    store.status = lambda: status
    for path in store.model.working[1:]:
        for file in path.glob("blobs/??/*"):
            file.write_bytes(bytes(file.stat().st_size))
    with pytest.raises(AssertionError, match="no drive may fail"):
        store.check_redundancy()
    with pytest.raises(AssertionError, match=r"states a tolerance of \d for blobs, but it is 0"):
        store.check_status()

"""A gateway's memory grows with each new session, until its caches are full."""

import gc
import tracemalloc

import sos
from scripts._soak_bounds import SESSION_BYTES
from sos.catalog.schema.security.identities import IdentityKind
from tests.support.cluster.identity import allow
from tests.support.s3.endpoint import serve
from tests.support.s3.identities import Identities

CACHED = 100


def test_sessions_take_memory_until_the_caches_are_full(tmp_path, monkeypatch):
    monkeypatch.setattr("sos.s3.auth.authenticate._CALLERS_MAX", CACHED)
    monkeypatch.setattr("sos.shared.signing_keys.SIGNING_KEYS_MAX", CACHED)

    def traced_after(clients):
        for client in clients:
            with client:
                assert client.request("GET", "/bucket/absent").status == 404
        gc.collect()
        product = tracemalloc.Filter(True, f"{sos.__path__[0]}/*")
        return sum(
            trace.size for trace in tracemalloc.take_snapshot().filter_traces([product]).traces
        )

    with serve(tmp_path) as endpoint, endpoint.client() as root:
        assert root.request("PUT", "/bucket").status == 200
        identities = Identities(endpoint)
        key = identities.key(user=identities.identity(IdentityKind.USER, allow("s3:*")).unique_id)
        sessions = [identities.session(key.access_key) for _ in range(2 * CACHED + 1)]
        tracemalloc.start()
        try:
            warm = traced_after(sessions[-1:])
            full = traced_after(sessions[:CACHED])
            later = traced_after(sessions[CACHED:-1])
        finally:
            tracemalloc.stop()

    assert SESSION_BYTES / 4 < (full - warm) / CACHED <= SESSION_BYTES
    # The small cache of parsed credentials has its real size here, and is still filling.
    assert later - full < (full - warm) / 3

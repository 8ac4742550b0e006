"""The gauges of the master key. Every node exports them from its catalog."""

from __future__ import annotations

from sos.base.metrics import Metrics
from sos.cluster.master_keys.local import LocalMasterKeys


def observe_master_keys(metrics: Metrics, keys: LocalMasterKeys) -> None:
    """Register the gauges."""
    metrics.gauge(
        "sos_master_keys_in_use",
        "Master keys that the catalog needs: 0 without a key, and more than 1 during a rotation",
        lambda: len(keys.needed()),
    )
    metrics.gauge(
        "sos_master_key_rewrapped_keys",
        "Data keys and secrets that were rewrapped since the current master key was adopted",
        lambda: 0 if (state := keys.state()) is None else state.rows_rewrapped,
    )

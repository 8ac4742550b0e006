"""Serves the requests that gateways send to their core.

``proposer`` turns a write into a log entry, and ``feature_gate`` decides which feature level the
leader may propose. ``read_barrier`` makes a read linearizable. ``feed_notifier`` and
``trace_relay`` serve the requests that wait for events.
"""

"""The numbered fault scenarios that no chaos fault is certain to cover, and the test for each.

The table in ``nemeses`` covers the other numbers. The numbers are grouped by topic:

- 1-15: crashes during a write
- 16-33: leadership and partitions
- 34-46: degraded machines
- 47-62: corruption and replacement
- 63-73: clients
- 74-89: authentication and node ports
- 90-99: core and gateways

A test covers a scenario if it injects the fault. Large scales, such as 10,000 clients or a million
keys, are left to manual runs. ``tests/unit/harness/test_scenarios.py`` fails if a number has no
test or if a listed test does not exist.
"""

from typing import Final

# Covered only by simulation or by simulated crash states. Real nodes would show nothing more.
SIMULATED: Final = frozenset({8, 9, 12, 15, 27, 53, 62, 96, 98})
# Scenarios that need more resources than CI has, with the command that runs each.
BY_HAND: Final = {58: "scripts/bench.py --only resync"}
ELSEWHERE: Final = {
    1: "tests/crash/test_put_failpoints.py::test_put_is_atomic_across_a_kill",
    2: "tests/crash/test_put_failpoints.py::test_put_is_atomic_across_a_kill",
    3: "tests/crash/test_put_failpoints.py::test_put_is_atomic_across_a_kill",
    4: "tests/crash/test_put_failpoints.py::test_put_is_atomic_across_a_kill",
    5: "tests/crash/test_put_failpoints.py::test_retry_after_a_lost_response",
    6: "tests/crash/test_put_failpoints.py::test_put_is_atomic_across_a_kill",
    7: "tests/crash/test_put_failpoints.py::test_put_is_atomic_across_a_kill",
    11: "tests/integration/replication/test_catch_up.py::"
    "test_crash_during_snapshot_download_or_installation",
    13: "tests/crash/test_command_failpoints.py::test_command_is_atomic_across_a_kill",
    14: "tests/crash/test_put_failpoints.py::test_sweep_after_the_kills_removes_only_orphans",
    28: "tests/hostile/test_node_port.py::test_a_recorded_connection_cannot_be_replayed",
    32: "tests/integration/node/test_clocks.py::"
        "test_clock_jump_affects_only_signature_validity",
    39: "tests/integration/disks/test_full_disk.py::"
        "test_full_disk_at_startup_gives_a_message_and_an_exit_code",
    45: "tests/integration/node/test_refusals.py::"
        "test_low_memory_refuses_new_uploads_and_finishes_running_ones",
    49: "tests/integration/replication/test_scrub.py::"
        "test_blob_corrupt_on_all_members_is_reported_and_never_served",
    50: "tests/integration/membership/test_rebuild.py::"
    "test_damaged_part_is_quarantined_and_rebuilt",
    51: "tests/integration/membership/test_rebuild.py::"
    "test_damaged_part_is_quarantined_and_rebuilt",
    52: "tests/integration/membership/test_rebuild.py::"
    "test_damaged_part_is_quarantined_and_rebuilt",
    55: "tests/crash/test_member_kill.py::test_membership_change_survives_leader_kills",
    56: "tests/integration/membership/test_wiped.py::test_copies_of_directories_are_refused",
    57: "tests/integration/replication/test_catch_up.py::"
    "test_resync_continues_after_a_source_crashes",
    60: "tests/integration/releases/test_upgrade.py::test_a_rolling_upgrade_and_back",
    61: "tests/integration/membership/test_wiped.py::test_copies_of_directories_are_refused",
    63: "tests/hostile/test_s3_disconnects.py::test_disconnect_during_a_put_changes_nothing",
    64: "tests/compat/test_bad_input.py::test_bad_input_gets_the_documented_response",
    65: "tests/hostile/test_flood.py::test_slow_flood_blocks_no_client_and_times_out",
    66: "tests/hostile/test_s3_raw.py::test_huge_headers",
    67: "tests/hostile/test_s3_raw.py::test_ambiguous_framing_is_refused_and_closed",
    68: "tests/integration/s3/test_s3_connection.py::"
        "test_continue_is_sent_only_after_the_early_checks_pass",
    69: "tests/hostile/test_s3_raw.py::test_hostile_documents_are_refused_cheaply",
    70: "tests/hostile/test_s3_raw.py::test_compressed_bodies_are_stored_as_sent",
    71: "tests/hostile/test_s3_disconnects.py::test_no_file_is_named_by_a_key",
    72: "tests/compat/test_operations.py::test_ranges",
    # The unit tests of S3 listings cover forged continuation tokens.
    73: "tests/property/test_catalog_keys.py::test_a_common_prefix_costs_one_seek",
    74: "tests/hostile/test_auth_matrix.py::test_every_route_refuses_invalid_credentials",
    75: "tests/hostile/test_auth_matrix.py::test_right_and_wrong_credentials_on_every_route",
    76: "tests/hostile/test_auth_matrix.py::test_two_mechanisms_at_once_are_refused",
    77: "tests/hostile/test_auth_matrix.py::test_a_changed_request_is_refused",
    78: "tests/hostile/test_auth_matrix.py::test_tampered_signed_chunks_store_nothing",
    79: "tests/hostile/test_auth_matrix.py::test_every_route_refuses_invalid_credentials",
    80: "tests/hostile/test_auth_matrix.py::test_every_route_refuses_invalid_credentials",
    81: "tests/hostile/test_auth_matrix.py::test_every_route_refuses_invalid_credentials",
    82: "tests/integration/access/test_limited_keys.py::test_rotation_keeps_the_limits",
    83: "tests/integration/access/test_cross_account.py::"
        "test_write_grant_cannot_replace_objects_of_other_owners",
    84: "tests/hostile/test_auth_matrix.py::test_signature_is_valid_for_only_one_path",
    85: "tests/hostile/test_node_port.py::test_half_a_handshake_is_closed_in_time",
    86: "tests/hostile/test_node_port.py::test_msgpack_bombs_after_authentication",
    87: "tests/hostile/test_node_port.py::"
        "test_an_invalid_frame_from_a_peer_closes_its_connection",
    88: "tests/hostile/test_admin_port.py::test_invalid_request_is_refused_quietly",
    89: "tests/integration/node/test_cluster_start.py::test_no_secret_is_visible_from_outside",
    93: "tests/integration/node/test_gateway_faults.py::"
        "test_abandoned_read_transaction_pins_no_pages",
    94: "tests/integration/node/test_gateway_faults.py::"
        "test_conditional_put_applies_once_wherever_the_link_breaks",
    95: "tests/integration/node/test_gateway_faults.py::"
    "test_reads_continue_while_the_catalog_grows",
    97: "tests/integration/replication/test_catch_up.py::"
    "test_gateways_serve_during_snapshot_installation",
    99: "tests/chaos/test_chaos.py::test_hot_key_stays_linearizable_under_leader_kills",
}  # fmt: skip

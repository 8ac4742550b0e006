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

from __future__ import annotations

from typing import Final

# Covered only by simulation or by simulated crash states. Real nodes would show nothing more.
SIMULATED: Final = frozenset({8, 9, 12, 15, 27, 53, 62, 96, 98})
# Scenarios that need more resources than CI has, with the command that runs each.
BY_HAND: Final = {58: "scripts/bench.py --only resync"}
ELSEWHERE: Final = {
    1: "tests/crash/test_put_failpoints.py::test_killed_at",
    2: "tests/crash/test_put_failpoints.py::test_killed_at",
    3: "tests/crash/test_put_failpoints.py::test_killed_at",
    4: "tests/crash/test_put_failpoints.py::test_killed_at",
    5: "tests/crash/test_put_failpoints.py::test_a_retry_after_the_answer_was_lost",
    6: "tests/crash/test_put_failpoints.py::test_killed_at",
    7: "tests/crash/test_put_failpoints.py::test_killed_at",
    11: "tests/integration/test_catch_up.py::test_a_death_while_a_copy_is_fetched_or_installed",
    13: "tests/crash/test_command_failpoints.py::test_a_command_is_whole_or_absent",
    14: "tests/crash/test_put_failpoints.py::test_afterwards_all_is_kept_and_only_garbage_is_swept",
    28: "tests/hostile/test_node_port.py::test_a_recorded_connection_cannot_be_replayed",
    32: "tests/integration/test_clocks.py::"
        "test_a_jump_of_one_wall_clock_changes_nothing_but_its_window_of_signatures",
    39: "tests/integration/test_full_disk.py::"
        "test_a_full_disk_at_start_is_a_message_and_an_exit_code",
    45: "tests/integration/test_refusals.py::"
        "test_without_memory_newcomers_are_refused_and_uploads_go_on",
    49: "tests/integration/test_scrub.py::test_damage_on_all_members_is_listed_and_never_bytes",
    50: "tests/integration/test_rebuild.py::test_a_damaged_part_is_put_aside_and_healed",
    51: "tests/integration/test_rebuild.py::test_a_damaged_part_is_put_aside_and_healed",
    52: "tests/integration/test_rebuild.py::test_a_damaged_part_is_put_aside_and_healed",
    55: "tests/crash/test_member_kill.py::test_a_change_goes_on_whoever_dies",
    56: "tests/integration/test_wiped.py::test_copies_of_directories_are_refused",
    57: "tests/integration/test_catch_up.py::test_a_resync_goes_on_after_another_died",
    60: "tests/integration/test_upgrade.py::test_a_rolling_upgrade_and_back",
    61: "tests/integration/test_wiped.py::test_copies_of_directories_are_refused",
    63: "tests/hostile/test_s3_disconnects.py::test_who_leaves_a_put_anywhere_changes_nothing",
    64: "tests/compat/test_bad_input.py::test_bad_input_gets_its_exact_answer",
    65: "tests/hostile/test_flood.py::test_a_slow_crowd_hinders_nobody_and_goes",
    66: "tests/hostile/test_s3_raw.py::test_huge_headers",
    67: "tests/hostile/test_s3_raw.py::test_ambiguous_framing_is_refused_and_closed",
    68: "tests/integration/test_s3_connection.py::"
        "test_continue_is_sent_only_when_nothing_stands_against_the_body",
    69: "tests/hostile/test_s3_raw.py::test_hostile_documents_are_refused_cheaply",
    70: "tests/hostile/test_s3_raw.py::test_compressed_bodies_are_stored_as_sent",
    71: "tests/hostile/test_s3_disconnects.py::test_no_file_is_named_by_a_key",
    72: "tests/compat/test_operations.py::test_ranges",
    # The unit tests of S3 listings cover forged continuation tokens.
    73: "tests/property/test_catalog_keys.py::test_a_common_prefix_costs_one_seek",
    74: "tests/hostile/test_auth_matrix.py::test_no_route_opens_to_a_stranger",
    75: "tests/hostile/test_auth_matrix.py::test_right_and_wrong_credentials_on_every_route",
    76: "tests/hostile/test_auth_matrix.py::test_two_mechanisms_at_once_are_refused",
    77: "tests/hostile/test_auth_matrix.py::test_a_changed_request_is_refused",
    78: "tests/hostile/test_auth_matrix.py::test_spoilt_signed_chunks_store_nothing",
    79: "tests/hostile/test_auth_matrix.py::test_no_route_opens_to_a_stranger",
    80: "tests/hostile/test_auth_matrix.py::test_no_route_opens_to_a_stranger",
    81: "tests/hostile/test_auth_matrix.py::test_no_route_opens_to_a_stranger",
    82: "tests/integration/test_limited_keys.py::test_rotation_keeps_the_limits",
    83: "tests/integration/test_cross_account.py::test_who_may_add_objects_replaces_none_of_others",
    84: "tests/hostile/test_auth_matrix.py::test_the_signature_of_one_path_opens_no_other",
    85: "tests/hostile/test_node_port.py::test_half_a_handshake_is_closed_in_time",
    86: "tests/hostile/test_node_port.py::test_msgpack_bombs_after_authentication",
    87: "tests/hostile/test_node_port.py::"
        "test_an_authenticated_node_that_lies_loses_its_connection",
    88: "tests/hostile/test_admin_port.py::test_what_is_no_request_gets_a_short_refusal",
    89: "tests/integration/test_cluster_start.py::test_no_secret_is_visible_from_outside",
    93: "tests/integration/test_gateway_faults.py::"
        "test_a_gateway_that_never_ends_its_read_pins_no_pages",
    94: "tests/integration/test_gateway_faults.py::"
        "test_a_link_that_breaks_at_any_message_swaps_once",
    95: "tests/integration/test_gateway_faults.py::test_reads_go_on_while_the_catalog_grows",
    97: "tests/integration/test_catch_up.py::test_gateways_serve_while_a_copy_is_installed",
    99: "tests/chaos/test_chaos.py::test_one_hot_key_while_leaders_die",
}  # fmt: skip

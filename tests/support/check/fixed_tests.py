"""The tests that do not rotate: those of the quick check, and those that `--full` always runs.

A name is a folder, a file or FILE::PATTERN below ``tests/``. White space separates names.
"""

from typing import Final, NamedTuple


class Feature(NamedTuple):
    quick: str  # cheap tests of its main path
    fault: str  # a test in which real nodes meet a fault


FEATURES: Final = {
    "S3 API": Feature(
        quick="""
            unit/s3 unit/service property/test_s3_signatures.py
            compat/test_operations.py::*[http*] compat/test_boto3.py::*[cluster*]
            integration/s3/test_control_api.py integration/s3/test_absent_features.py
            integration/s3/test_deleted_keys.py
        """,
        fault="chaos/test_chaos.py::test_three_nodes_under_faults",
    ),
    "multipart uploads": Feature(
        quick="compat/test_multipart.py::*[http*]",
        fault="crash/test_command_failpoints.py::*[*apply.in_command*]",
    ),
    "versions, locks and lifecycle": Feature(
        quick="""
            compat/test_versioning.py::*[http*] compat/test_locks.py::*[http*]
            unit/catalog/test_lifecycle.py unit/catalog/test_lifecycle_progress.py
            sim/test_nodes.py::test_lifecycle_removes_what_is_due_and_nothing_else
        """,
        fault="integration/node/test_clocks.py::test_one_skewed_clock_expires_no_object",
    ),
    "budgets and refused uploads": Feature(
        quick="unit/host/test_memory_budgets.py unit/s3/test_upload_health.py",
        fault="integration/s3/test_budgets.py::test_full_disk*",
    ),
    "the trusted time": Feature(
        quick="unit/cluster/test_trusted_time.py sim/test_trusted_time.py",
        fault="integration/node/test_wrong_starts.py::test_start_in_a_later_year_*[1]",
    ),
    "quotas": Feature(
        quick="unit/catalog/test_quotas.py",
        fault="integration/s3/test_quotas.py::test_quota_holds_after_the_leader_is_killed",
    ),
    "consensus": Feature(
        quick="""
            unit/raft/test_rules.py crash/test_journal.py::test_every_crash_state_recovers
            sim/test_sim_raft.py::test_no_promise_is_broken_under_faults sim/test_disk_threads.py
            sim/test_nodes.py::test_no_promise_is_broken_by_whole_nodes
            sim/test_reads_beside_writes.py::test_read_waits_*
            property/test_footprints.py::test_every_command_with_a_footprint_has_a_generator
            integration/s3/test_s3_cluster.py::test_leader_crash_loses_no_acknowledged_write
        """,
        fault="integration/node/test_kill_loop.py",
    ),
    "catalog": Feature(
        quick="unit/catalog/test_rules.py property/test_catalog_versions.py",
        fault="crash/test_compaction_kill.py",
    ),
    "membership and recovery": Feature(
        quick="""
            unit/cluster/membership/test_changes.py unit/cluster/recovery
            sim/membership/test_wiping.py::test_lost_disks_break_no_promise
        """,
        fault="integration/membership/test_wiped.py::test_wiped_node_is_rebuilt_automatically",
    ),
    "replication and repair": Feature(
        quick="unit/workers/test_resync.py unit/workers/test_gc.py unit/cluster/schedulers "
        "unit/workers/test_inventory.py",
        fault="integration/replication/test_rebalancing.py",
    ),
    "compared members": Feature(
        quick="sim/replication/test_compared_members.py::test_elections_*",
        fault="integration/disks/test_clean_restart.py",
    ),
    "emptied files": Feature(
        quick="sim/replication/test_emptied_files.py::test_clean_start_*",
        fault="integration/disks/test_clean_restart.py::test_emptied_*",
    ),
    "long reads": Feature(
        quick="unit/service/test_long_reads.py",
        fault="integration/replication/test_long_reads.py::test_get_outlasts_a_delete",
    ),
    "erasure coding": Feature(
        quick="integration/erasure/test_conversion.py::test_every_kind_of_object_*",
        fault="integration/erasure/test_upkeep.py::*_without_any_one_of_three_nodes",
    ),
    "rebuild in batches": Feature(
        quick="sim/replication/test_rebuild.py::test_fragments_are_durable_*",
        fault="integration/disks/test_drives.py::test_drive_that_is_emptied_while_it_runs_*",
    ),
    "encoding on arrival": Feature(
        quick="unit/catalog/replicas/test_encoded_bodies.py",
        fault="integration/erasure/test_arrival_fallback.py::test_full_disk_gives_replicas",
    ),
    "bulk deletes": Feature(
        quick="unit/base/test_batch_size.py unit/cluster/test_prefetch.py",
        fault="integration/s3/test_split_deletes.py::test_later_refusal_*",
    ),
    "blob disks": Feature(
        quick="unit/blob/test_disks.py",
        fault="integration/disks/test_disks.py::test_only_a_lost_disks_replicas_*",
    ),
    "drives": Feature(
        quick="""
            unit/config unit/cli/test_retire.py
            integration/disks/test_drives.py::test_store_starts_without_*
        """,
        fault="integration/disks/test_drives.py::test_drive_that_is_emptied_while_it_runs_*",
    ),
    "slow disks": Feature(
        quick="unit/cluster/health/test_disk_deadlines.py integration/disks/test_loop_syncs.py",
        fault="chaos/test_slow_disks.py::test_slow_flushes_*",
    ),
    "spares and may-stop": Feature(
        quick="unit/cluster/health/test_stop_check.py sim/test_spares.py::test_hung_majority_*",
        fault="integration/disks/test_spares.py::test_only_working_node_*",
    ),
    "acting on the reports": Feature(
        quick="""
            sim/test_status_truth.py::*_while_disks_hang[both*]
            sim/test_status_truth.py::*_has_emptied_files[fragments]
            sim/test_status_truth.py::*_while_disks_sleep[slow*]
            sim/test_status_truth.py::*_wrong_clock[only*]
        """,
        fault="integration/disks/test_hung_disk.py",
    ),
    "catalog checkpoints": Feature(
        quick="unit/cluster/schedulers/test_checkpoints.py",
        fault="integration/disks/test_checkpoints.py::test_torn_catalog_*",
    ),
    "cold and sleeping disks": Feature(
        quick="unit/cluster/test_disk_sleep.py unit/catalog/test_cold_start.py::test_check_*",
        fault="integration/disks/test_idle.py::test_idle_drives_are_not_written_*",
    ),
    "idle probe": Feature(
        quick="integration/disks/test_idle_probe.py::test_counted_read_*",
        fault="integration/disks/test_idle_probe.py::test_idle_store_notices_*[drive]",
    ),
    "changing mounts": Feature(
        quick="unit/host/test_volumes.py",
        fault="integration/disks/test_growth.py::test_bare_mount_points_*",
    ),
    "running with little CPU": Feature(
        quick="""
            unit/base sim/test_idle_core.py::test_idle_cores_seldom_wake_*
            sim/test_stretched_deadlines.py
        """,
        fault="chaos/test_short_of_cpu.py::*_not_taken_for_dead[four_drives]",
    ),
    "encryption": Feature(
        quick="""
            unit/node/test_https.py property/test_encrypted_blocks.py
            sim/test_nodes.py::test_everything_opens_without_the_retired_master_key
        """,
        fault="integration/encryption/test_master_key.py::*_and_a_killed_leader",
    ),
    "master key command": Feature(
        quick="unit/config/test_key_command.py",
        fault="integration/encryption/test_key_command.py::*_while_the_command_fails[supervised]",
    ),
    "aws:kms": Feature(
        quick="integration/encryption/test_kms_label.py::test_no_spelling_*",
        fault="integration/encryption/test_kms_label.py::test_labels_and_defaults_survive_*",
    ),
    "users and policies": Feature(
        quick="""
            unit/iam compat/test_access.py::*[http*] hostile/test_auth_matrix.py
            integration/identity/test_token_shapes.py::test_tags_restrict_a_session_*
            integration/admin/test_bucket_denies.py integration/identity/test_bucket_access.py
            integration/identity/test_sign_on.py::test_key_has_at_most_*
            unit/cli/test_arguments.py integration/identity/test_arguments.py
            integration/identity/test_effects.py unit/base/test_prefix_advice.py
        """,
        fault="integration/identity/test_revocation.py::test_node_that_was_paused_*",
    ),
    "transactions and change feed": Feature(
        quick="property/test_catalog_transactions.py property/test_change_feed.py",
        fault="chaos/test_chaos.py::test_transfers_and_change_feed_survive_faults",
    ),
    "webhooks": Feature(
        quick="unit/catalog/test_deliveries.py integration/feed/test_webhooks.py",
        fault="integration/feed/test_webhook_delivery.py::test_new_leader_continues_*",
    ),
    "events to queues": Feature(
        quick="unit/net/test_queue_urls.py",
        fault="integration/feed/test_queue_faults.py::test_no_event_is_missing_*[nats]",
    ),
    "snapshots": Feature(
        quick="unit/catalog/test_bucket_tasks.py integration/s3/test_snapshot_api.py",
        fault="integration/s3/test_rollback_cluster.py",
    ),
    "mirrors": Feature(
        quick="property/test_mirror_states.py integration/admin/test_mirror_status.py "
        "integration/mirror/test_rights.py::test_rights_are_compared_by_effect_in_both_directions",
        fault="integration/mirror/test_pull.py::test_a_new_leader_continues_the_first_copy",
    ),
    "rights in a failover": Feature(
        quick="unit/catalog/test_mirror_rights.py integration/mirror/test_sessions.py::"
        "test_groups_that_the_source_unmapped_or_narrowed_are_more_open",
        fault="integration/mirror/test_present_rights.py::"
        "test_next_leader_knows_that_a_long_round_outlasted_the_rights",
    ),
    "backup and restore": Feature(
        quick="integration/transfer/test_backup.py::test_documented_backup_and_restore",
        fault="integration/transfer/test_export.py::*_the_leader_is_killed",
    ),
    "backups of full stores": Feature(
        quick="integration/transfer/test_export.py::test_downloaded_snapshot_*",
        fault="integration/transfer/test_backup_of_full_store.py::test_catalog_that_is_larger_*",
    ),
    "backups without a mount or a right clock": Feature(
        quick="unit/tools/test_retention.py unit/tools/test_destination_locks.py",
        fault="integration/transfer/test_backup_surroundings.py",
    ),
    "rollbacks to lost data": Feature(
        quick="unit/catalog/test_bucket_tasks.py::*_is_lost_after_the_check*",
        fault="integration/s3/test_rollback_of_lost_objects.py::test_rollback_keeps_*",
    ),
    "import": Feature(
        quick="unit/tools/test_s3_client.py integration/transfer/test_import_sos.py",
        fault="crash/test_transfer_failpoints.py::test_killed_import_resumes_without_duplicates",
    ),
    "protection across moves": Feature(
        quick="""
            unit/catalog/test_table_lives.py unit/cli/test_target.py
            integration/moves/test_store.py::test_every_table_has_a_row_or_a_reason
        """,
        fault="integration/moves/test_moves.py::test_move_reports_every_difference[promotion]",
    ),
    "copies that open nothing": Feature(
        quick="integration/access/test_denied_readers.py",
        fault="integration/moves/test_copies.py",
    ),
    "MinIO mode": Feature(
        quick="unit/cli/test_minio_server.py compat/test_minio_mode.py",
        fault="integration/disks/test_drives.py::test_minio_server_keeps_its_authority_*",
    ),
    "MinIO mode's answers": Feature(
        quick="""
            integration/minio/test_answers.py::*[root*]
            integration/minio/test_answers.py::test_listing_shows_only_*
            integration/minio/test_metrics_token.py::test_invalid_tokens_*
        """,
        fault="integration/minio/test_metrics_token.py::test_scrape_needs_no_quorum",
    ),
    "MinIO's volumes": Feature(
        quick="unit/tools/test_folder_tree.py unit/tools/test_minio_system.py",
        fault="integration/minio/test_conversion.py::*_and_survives_interruptions",
    ),
    "plan and cleanup of MinIO's volumes": Feature(
        quick="unit/tools/test_conversion_state.py unit/tools/test_conversion_space.py",
        fault="integration/minio/test_cleanup.py::test_foreign_files_* "
        "integration/minio/test_absent_drives.py::test_former_drives_*",
    ),
    "the plan of a start in MinIO mode": Feature(
        quick="integration/minio/test_plan_is_start.py::test_one_plan_has_*",
        fault="integration/minio/test_plan_is_start.py::test_a_plan_counts_the_drives_*",
    ),
    "memory limits": Feature(
        quick="unit/host/test_memory_budgets.py",
        fault="integration/node/test_memory_limit.py",
    ),
    "MinIO's variables and stored settings": Feature(
        quick="unit/tools/test_minio_settings.py",
        fault="integration/minio/test_effective_settings.py::test_interrupted_conversion_*",
    ),
    "MinIO's variables for queues": Feature(
        quick="unit/cli/test_minio_queues.py",
        fault="integration/minio/test_queue_events.py::test_dead_broker_*",
    ),
    "a MinIO that only serves reads": Feature(
        quick="unit/tools/test_minio_watch.py",
        fault="integration/minio/test_reading_minio.py::test_cleanup_*2025*",
    ),
    "MinIO's encrypted identities and event rules": Feature(
        quick="unit/tools/test_minio_system.py",
        fault="integration/minio/test_conversion_settings.py::test_minios_variables_*2025*",
    ),
    "MinIO's encrypted objects": Feature(
        quick="integration/minio/test_encrypted_volumes.py::test_reader_*2025*",
        fault="integration/minio/test_encrypted_volumes.py::test_damaged_*",
    ),
    "aws:kms in mirrors and imports": Feature(
        quick="integration/transfer/test_import_kms.py",
        fault="integration/mirror/test_kms.py::test_labels_*",
    ),
    "Silo's identities": Feature(
        quick="unit/tools/test_minio_system.py",
        fault="integration/minio/test_silo_identities.py::test_expired_user_*",
    ),
    "status and monitoring": Feature(
        quick="unit/admin unit/cluster/health unit/cli/test_doctor.py unit/cli/test_status_text.py",
        fault="integration/admin/test_monitoring.py::test_leaderless_node_*",
    ),
    "console": Feature(
        quick="unit/console console/test_keys.py::test_revoked_key_stops_working",
        fault="console/test_cluster.py::test_failover_is_started_and_watched_in_the_demo",
    ),
    "Python client": Feature(
        quick="integration/tools/test_python_client.py::test_transaction_*",
        fault="integration/tools/test_python_client.py::test_follower_survives_a_restart",
    ),
    "pytest fixtures": Feature(
        quick="integration/tools/test_testing_cluster.py::test_paused_node_*",
        fault="integration/tools/test_testing_cluster.py::test_killed_leader_is_replaced_*",
    ),
    "bucket overview": Feature(
        quick="""
            integration/identity/test_bucket_overview.py::test_every_declared_*
            integration/identity/test_bucket_exposure.py::test_object_with_a_public_acl_*
            integration/identity/test_granted_buckets.py::test_user_sees_*
        """,
        fault="integration/identity/test_bucket_overview.py::test_administrator_sees_*",
    ),
    "true reports on access": Feature(
        quick="""
            integration/access/test_generated_rights.py::test_reports_agree_*[minio*]
            integration/access/test_refused_deletes.py
        """,
        fault="integration/access/test_generated_rights.py::test_dry_run_names_*[default*]",
    ),
    "leading slashes": Feature(
        quick="unit/catalog/test_leading_slash.py",
        fault="integration/s3/test_leading_slash.py",
    ),
    "websites": Feature(
        quick="integration/s3/test_website_visitors.py",
        fault="integration/s3/test_website_switch.py",
    ),
    "one process": Feature(
        quick="unit/project/test_platform_code.py unit/host/test_file_calls.py",
        fault="crash/test_single_process_kill.py",
    ),
    "systemd": Feature(
        quick="integration/node/test_systemd.py::*when_the_node_serves*false*",
        fault="""
            integration/node/test_systemd.py::*never_ready
            integration/node/test_systemd.py::*backup_unit*
        """,
    ),
    "choice of cluster and key": Feature(
        quick="""
            unit/tools/test_profile_keys.py::test_bad_*
            integration/admin/test_two_clusters.py::test_every_*
            integration/admin/test_other_endpoints.py::test_default_profile_*
            integration/admin/test_chosen_store.py::test_profile_flag_of_*
        """,
        fault="integration/admin/test_two_clusters.py",
    ),
    "sos prove": Feature(
        quick="prove/test_verdict.py",
        fault="prove/test_command.py::test_partitioned_nodes_stay_consistent",
    ),
}

# The two promises to users: programs keep working, and stored data keeps opening.
_RELEASES_QUICK: Final = """
    unit/catalog/test_codec.py unit/catalog/test_records.py unit/cluster/test_wire_format.py
    integration/releases/test_released_interface.py::TestWithoutNodes
"""
_RELEASES_FULL: Final = """
    integration/releases/test_released_interface.py
    integration/releases/test_released_clusters.py
    integration/releases/test_released_policies.py
    integration/releases/test_released_states.py
    integration/releases/test_released_stores.py
    integration/releases/test_released_volumes.py
    integration/releases/test_replay.py
    integration/releases/test_upgrade_from_0_9_0.py
"""
# Every route of both ports and of the console enforces its permission.
_PERMISSIONS: Final = """
    integration/access/test_identity_paths.py
    integration/admin/test_administrators.py
    integration/admin/test_profiles.py
    integration/admin/test_bucket_denies.py
    integration/admin/test_console_guards.py
    integration/admin/test_console_permissions.py
"""


def _names(*texts: str) -> list[str]:
    return [f"tests/{name}" for text in texts for name in text.split()]


QUICK: Final = _names(
    *(feature.quick for feature in FEATURES.values()),
    _RELEASES_QUICK,
    "sim/test_work_budget.py",
    "mutants/test_caught.py::*[M3]",
)
FULL: Final = QUICK + _names(
    *(feature.fault for feature in FEATURES.values()),
    _RELEASES_FULL,
    _PERMISSIONS,
    "unit mutants/test_definitions.py",
    "integration/admin/test_audit_log.py integration/admin/test_audit_operations.py",
    "integration/admin/test_operations.py",
)

"""The mutants: one deliberate bug each, with the tests that must catch it.

``edits.py`` describes the pattern syntax. ``test_definitions.py`` fails when an edit no longer
applies or a test no longer exists; update the mutant so that it injects the same bug.
"""

from dataclasses import dataclass
from typing import Final

from tests.support.mutants.edits import Edit, delete, insert_after, insert_before

# The folders in tests/ that catch mutants, cheapest first.
LAYERS: Final = ("unit", "property", "crash", "sim", "hostile", "integration", "prove")


@dataclass(frozen=True, slots=True, kw_only=True)
class Mutant:
    """A bug that is caught when one of its tests fails and names one of its ``promises``.

    ``tests`` maps a layer to names of test functions, with pytest parameters where needed.
    """

    name: str
    bug: str
    promises: tuple[str, ...]
    edits: list[Edit]
    tests: dict[str, list[str]]
    timeout_s: int = 180

    @property
    def layers(self) -> list[str]:
        """The layers that must catch the bug, cheapest first."""
        return sorted(self.tests, key=LAYERS.index)


_RAFT_SIMULATION: Final = [
    "test_no_promise_is_broken_under_faults[map]",
    "test_raft_keeps_its_promises_through_the_rare_events[map]",
]
_NODE_SIMULATION: Final = [
    "test_no_promise_is_broken_by_whole_nodes",
    "test_nodes_under_medium_load",
]
_COPIES: Final = "test_copy_refuses_what_its_source_refuses"
_HUNG_DISKS: Final = "test_reports_can_be_relied_on_while_disks_hang"
_LIFECYCLE: Final = "test_lifecycle_removes_what_is_due_and_nothing_else"
_KEY_ROTATION: Final = "test_everything_opens_without_the_retired_master_key"
_PARTITIONED_CLUSTER: Final = "test_partitioned_nodes_stay_consistent"
_GROUP_COMMIT: Final = "test_power_loss_after_a_group_commit"
_ELECTION: Final = "test_voter_rejects_a_candidate_without_acknowledged_entries"
_HISTORY_MODEL = "test_snapshots_diffs_forks_and_rollbacks_equal_the_model"
_HISTORY_BLOCKS = "test_skipping_temporary_keys_changes_no_answer"
_HISTORY_FAILOVERS = "test_snapshots_forks_and_rollbacks_survive_failovers"
_FREQUENT_READS: Final = "test_frequent_reads_are_never_stale_under_random_faults"
_DEPOSED_LEADER: Final = "test_deposed_leader_does_not_serve_its_old_catalog"
_BANK_SIMULATION: Final = "test_total_and_replay_survive_failovers_and_restarts"
_REVOCATIONS: Final = "test_revocations_hold_for_users_sessions_and_uploads_in_progress"
_UNEQUAL_DISKS: Final = "test_reads_skip_entries_and_stay_linearizable_on_unequal_disks"
_REPLACED_ENTRIES: Final = "test_read_waits_for_a_write_that_has_replaced_other_entries"
_ERASURE_MODEL: Final = "test_no_schedule_of_encoding_loses_a_blob"
_ERASURE_FAULTS: Final = "test_encoded_blobs_survive_a_fault_and_settle"
_MIRROR_MODEL: Final = "test_every_readable_state_was_the_source_s"
_MIRRORED_BANK: Final = "test_every_listing_of_a_mirror_is_a_state_of_its_source"

MUTANTS: Final = (
    # Quorums and durability
    Mutant(
        name="M1",
        bug="The leader commits and acknowledges entries that only its own log holds.",
        promises=("P1", "P10", "P12"),
        edits=[
            insert_after(
                "RaftNode._tick",
                "self._follower.advance_commit()",
                """
                if engine.is_leader:
                    engine.advance_commit(log.synced_index)
                """,
            )
        ],
        tests={
            "crash": ["test_nothing_is_lost_whichever_call_fails[put-1-power]"],
            "sim": _RAFT_SIMULATION,
            "integration": ["test_write_needs_a_quorum_of_logs"],
            "prove": [_PARTITIONED_CLUSTER],
        },
        timeout_s=300,  # `sos prove` finds this bug by chance, after a minute or two.
    ),
    Mutant(
        name="M2",
        bug="The leader counts its own copy before its journal is synced.",
        promises=("P12",),
        edits=[
            delete("RaftEngine._SyncObj__applyLogEntries", "self._cap_commit()"),
            insert_before("RaftNode._tick", "self._election.tick()", "log.leads = self.is_leader"),
            insert_before(
                "FileJournal.start_sync", "self._run_jobs()", "if vars(self).get('leads'): return"
            ),
            delete("RaftNode._lead", "self._watch_own_disk()"),
        ],
        tests={
            "crash": ["test_write_of_a_bare_majority_survives_a_power_cut"],
            "sim": _RAFT_SIMULATION,
            "integration": ["test_leader_does_not_count_an_entry_that_it_failed_to_sync"],
        },
    ),
    Mutant(
        name="M3",
        bug="One copy out of three is a write quorum.",
        promises=("P12",),
        edits=[Edit("write_quorum", "min(majority, staying)", "1")],
        tests={
            "unit": ["test_holders_are_counted_among_the_voters_at_apply"],
            "crash": ["test_a_coordinator_loses_power_ahead_of_slow_replicas"],
            "sim": _NODE_SIMULATION,
            "integration": ["test_write_needs_a_quorum_of_replicas"],
        },
    ),
    Mutant(
        name="M4",
        bug="A blob copy counts when it is sent, before it is durable.",
        promises=("P12",),
        edits=[Edit("FanOut.holds", "return ANY_stored", "return stream.is_alive or ANY_stored")],
        tests={
            "crash": ["test_a_coordinator_loses_power_ahead_of_slow_replicas"],
            "sim": _NODE_SIMULATION,
            "integration": ["test_late_holder_is_reported"],
        },
    ),
    Mutant(
        name="M5",
        bug="A blob's data is not synced.",
        promises=("P1", "P12"),
        edits=[delete("BlobSink._write_and_seal", "self._file.fsync()")],
        tests={"crash": ["test_power_loss_after_commit"], "sim": _NODE_SIMULATION},
    ),
    Mutant(
        name="M6",
        bug="A blob's directory entry is not synced.",
        promises=("P1", "P12"),
        edits=[
            Edit(
                "BlobSink._write_and_seal",
                "with disk.syncing_directory(...): ANY_body",
                "if True: ANY_body",
            )
        ],
        tests={"crash": ["test_power_loss_after_commit"], "sim": _NODE_SIMULATION},
    ),
    Mutant(
        name="M7",
        bug="The journal is not synced.",
        promises=("P1", "P10", "P12"),
        edits=[delete("SegmentStore._append", "segment.file.fdatasync()")],
        tests={"crash": ["test_every_crash_state_recovers"], "sim": _RAFT_SIMULATION},
    ),
    Mutant(
        name="M8",
        bug="The directory entry of a new journal segment is not synced.",
        promises=("P1", "P10", "P12"),
        edits=[delete("SegmentStore._create_durable", "self._disk.fsync_directory(...)")],
        tests={"crash": ["test_every_crash_state_recovers"], "sim": _RAFT_SIMULATION},
    ),
    Mutant(
        name="M9",
        bug="The vote file is not synced.",
        promises=("P1", "P9"),
        edits=[delete("VoteFile._replace", "file.fsync()")],
        tests={"crash": ["test_every_crash_state_recovers"], "sim": _RAFT_SIMULATION},
    ),
    Mutant(
        name="M10",
        bug="The log is compacted beyond the catalog's durable index.",
        promises=("P1", "P22"),
        edits=[
            Edit(
                "CatalogStore.commit",
                "self._durable_index = ANY_index",
                "self._durable_index = batch.state.index",
            )
        ],
        tests={
            "crash": ["test_every_crash_state_is_readable_and_consistent"],
            "sim": ["test_power_loss_right_after_log_compaction"],
        },
    ),
    # Reads
    Mutant(
        name="M11",
        bug="A GET reads the local catalog without a read barrier.",
        promises=("P8", "P15"),
        edits=[
            Edit(
                "CatalogClient.read",
                "barrier = await self._barrier(key)",
                "barrier = Barrier(generation=0, index=0)",
            )
        ],
        tests={
            "sim": _NODE_SIMULATION,
            "integration": ["test_without_a_majority_every_request_is_answered_in_time"],
            "prove": [_PARTITIONED_CLUSTER],
        },
    ),
    Mutant(
        name="M12",
        bug="A LIST reads the local catalog without a read barrier.",
        promises=("P2", "P6", "P8", "P15"),
        edits=[
            Edit(
                "CatalogClient.read_in_slices",
                "await self.read(ANY_query)",
                "self.peek(ANY_query)",
            )
        ],
        tests={
            "sim": _NODE_SIMULATION,
            "integration": ["test_without_a_majority_every_request_is_answered_in_time"],
        },
    ),
    Mutant(
        name="M13",
        bug="A gateway reads before its view has reached the barrier's index.",
        promises=("P2", "P6", "P8"),
        edits=[
            Edit("CatalogReader.view", "ANY_other and view.applied_index >= index", "ANY_other"),
            # Otherwise the core applies the index before it replies.
            Edit("Barriers._await_applied", "index <= self._raft.applied_index", "index >= 0"),
        ],
        tests={
            "unit": ["test_reader_never_returns_a_stale_view"],
            "sim": [_FREQUENT_READS, *_NODE_SIMULATION],
            "integration": ["test_follower_reads_the_latest_acknowledged_write"],
        },
    ),
    Mutant(
        name="M14",
        bug="A read barrier passes without a majority confirming the leader's term.",
        promises=("P8", "P15"),
        edits=[Edit("ReadRounds.is_confirmed", "count * 2 > ...", "count > 0")],
        tests={
            "unit": ["test_a_round_needs_a_majority_after_it_began"],
            "sim": _RAFT_SIMULATION,
            "integration": ["test_leader_confirms_its_quorum_for_every_read"],
        },
    ),
    Mutant(
        name="M15",
        bug="A leader serves reads for a second after it last heard from a majority.",
        promises=("P8", "P15"),
        edits=[
            insert_before(
                "ReadIndex._advance_rounds",
                "for peer in self._membership.connected_voters(): ...",
                """
                for peer in self._membership.voters - {self._membership.self_id}:
                    if engine.heard_s_ago(peer) < 1.0:
                        rounds.answered(peer, seq, term)
                """,
            )
        ],
        tests={
            "sim": _RAFT_SIMULATION,
            "integration": ["test_leader_confirms_its_quorum_for_every_read"],
        },
    ),
    # Disk errors
    Mutant(
        name="M16",
        bug="A failed sync is retried.",
        promises=("P19",),
        edits=[
            Edit(
                "SystemFile.fdatasync",
                "except OSError as error: ...",
                "except OSError: files.sync_data(self._fd)",
            ),
            # The simulation replaces the disk, so the journal must retry too.
            Edit(
                "SegmentStore._append",
                "segment.file.fdatasync()",
                """
                try:
                    ORIGINAL
                except FatalStop:
                    ORIGINAL
                """,
            ),
        ],
        tests={
            "sim": ["test_disk_error_stops_the_process"],
            "integration": ["test_failed_sync_stops_the_node_with_the_disk_exit_code"],
        },
    ),
    Mutant(
        name="M17",
        bug="The journal continues after a failed write.",
        promises=("P19",),
        edits=[
            Edit(
                "SegmentStore.write",
                "except OSError as error: ...",
                "except (OSError, FatalStop): done = len(pending)",
            )
        ],
        tests={
            "unit": ["test_an_io_error_stops_for_good"],
            "sim": ["test_disk_error_stops_the_process"],
            "integration": ["test_failed_sync_stops_the_node_with_the_disk_exit_code[journal]"],
        },
    ),
    # Elections and logs
    Mutant(
        name="M18",
        bug="A wiped node keeps its incarnation, so it votes as the old member.",
        promises=("P9", "P16"),
        edits=[
            Edit(
                "DataDirectory.create",
                "ids.random_bytes(...)",
                "(name.encode() * INCARNATION_BYTES)[:INCARNATION_BYTES]",
            )
        ],
        tests={
            "crash": ["test_wiped_node_cannot_elect_a_stale_leader_after_power_loss"],
            "sim": [
                "test_wiped_node_cannot_elect_a_stale_leader",
                "test_empty_node_is_never_reported_as_damaged",
            ],
        },
    ),
    Mutant(
        name="M19",
        bug="A torn vote file is read as term 0 with no vote.",
        promises=("P9",),
        edits=[
            Edit(
                "VoteFile.load",
                'raise damaged(..., "vote file")',
                "vote = StoredVote(term=0, voted_for=None)",
            )
        ],
        tests={
            "unit": ["test_a_corrupt_vote_of_a_log_without_terms_is_refused"],
            "crash": ["test_torn_vote_file_does_not_allow_a_second_vote"],
            "sim": ["test_torn_vote_file_cannot_cause_a_second_leader"],
        },
    ),
    Mutant(
        name="M20",
        bug="A vote is granted without comparing logs.",
        promises=("P1", "P10"),
        edits=[
            Edit("Election.on_request", "message.last_term", "1 << 60"),
            delete("grants_pre_vote", "if candidate_log < own_log: ..."),
        ],
        tests={"crash": [f"{_ELECTION}[more]"], "sim": _RAFT_SIMULATION},
    ),
    Mutant(
        name="M21",
        bug="A delayed append truncates a log that matches it.",
        promises=("P1", "P10"),
        edits=[Edit("check_append", "skip < count", "count < 0")],
        tests={
            "unit": ["test_only_a_conflicting_entry_truncates"],
            "crash": [f"{_ELECTION}[late-append]"],
            "sim": _RAFT_SIMULATION,
        },
    ),
    Mutant(
        name="M22",
        bug="The order of frames on a connection without TLS is not checked.",
        promises=("P9", "P10"),
        edits=[Edit("SealedFrameReader.take", "counter != self._counter", "counter < 0")],
        tests={
            "sim": ["test_replayed_frames_close_their_connection"],
            "hostile": ["test_an_invalid_frame_from_a_peer_closes_its_connection"],
        },
    ),
    Mutant(
        name="M23",
        bug="The checksum of a journal record is not verified.",
        promises=("P1", "P7", "P10", "P11"),
        edits=[delete("parse_record", "if crc32(...) != ...: ...")],
        tests={
            "unit": [
                "test_corruption_in_a_segments_first_batch_is_not_a_torn_tail",
                "test_corruption_found_at_run_time_stops_the_node",
            ],
            "sim": ["test_node_with_a_corrupt_but_parsable_entry_is_rebuilt"],
            "integration": ["test_damaged_part_is_quarantined_and_rebuilt[journal]"],
        },
    ),
    Mutant(
        name="M24",
        bug="The checksum of a catalog record is not verified.",
        promises=("P7", "P11"),
        edits=[Edit("unseal_fields", "raise bad_row(...)", "pass", uses="bad_row")],
        tests={
            "unit": ["test_a_damaged_record_is_never_returned"],
            "sim": ["test_corrupt_row_that_still_parses_is_not_served"],
            "integration": ["test_corrupt_row_gives_503_and_only_that_node_stops[record]"],
        },
    ),
    Mutant(
        name="M25",
        bug="The block checksums of a blob are not verified.",
        promises=("P7",),
        edits=[delete("OpenedFile.read_block", "check_block(...)")],
        tests={
            "unit": ["test_flipped_bits_in_the_body"],
            "sim": ["test_range_over_a_corrupt_second_block_returns_correct_bytes"],
            "integration": ["test_corrupt_replica_is_read_from_a_peer_and_repaired[middle block]"],
        },
    ),
    # Snapshots and apply
    Mutant(
        name="M26",
        bug="A catalog snapshot is installed without a sync.",
        promises=("P1", "P22"),
        edits=[
            delete("CatalogStore.install_snapshot", "sync_path(... / DATA_FILE)"),
            # The gateway that downloads the snapshot also syncs it.
            delete(
                "SnapshotFetcher.fetch", "await ANY_wrapper(asyncio.to_thread(files.sync, ...))"
            ),
        ],
        tests={
            "crash": ["test_snapshot_is_durable_before_it_becomes_current"],
            "sim": ["test_power_loss_right_after_a_snapshot_install"],
        },
    ),
    Mutant(
        name="M27",
        bug="A snapshot replaces a longer log that matches it.",
        promises=("P1",),
        edits=[delete("decide_install", "if holds(...): ...")],
        tests={
            "unit": ["test_a_matching_log_is_kept"],
            "crash": [f"{_ELECTION}[late-copy]"],
            "sim": ["test_late_snapshot_keeps_entries_acknowledged_after_it"],
        },
    ),
    Mutant(
        name="M28",
        bug="The applied index is written in a separate transaction.",
        promises=("P22",),
        edits=[
            Edit(
                "RowWriter.finish",
                "self._put(keys.STATE_KEY, ANY_value)",
                """
                self.late = ANY_value
                if state.index == 1:  # A new catalog needs its first state record.
                    self._put(keys.STATE_KEY, self.late)
                """,
            ),
            insert_after(
                "CatalogStore.commit",
                "self._batch = None",
                """
                with begin(self._environment, write=True) as transaction:
                    transaction.put(SOS.STATE_KEY, batch._rows.late)
                """,
            ),
        ],
        tests={
            "crash": [
                "test_every_crash_state_is_readable_and_consistent",
                "test_core_killed_in_apply_resumes_at_its_applied_index",
                "test_snapshot_is_durable_before_it_becomes_current",
            ],
            "sim": ["test_power_loss_right_after_log_compaction"],
        },
    ),
    # Garbage collection
    Mutant(
        name="M29",
        bug="The sweep deletes old blobs even if they are above the floor.",
        promises=("P13",),
        edits=[
            Edit("GarbageCollector.add_orphans", "blob < limit", "True"),
            Edit("Inventory._run", "id_prefix(watermark)", "id_prefix(1 << 63)"),
        ],
        tests={
            "unit": ["test_sweep_removes_only_unreferenced_blobs_below_the_watermark"],
            "sim": ["test_sweep_keeps_blobs_that_may_still_be_committed"],
            "integration": ["test_sweep_keeps_referenced_and_recent_blobs"],
        },
    ),
    Mutant(
        name="M30",
        bug="The sweep deletes blobs that the catalog still references.",
        promises=("P13",),
        edits=[
            insert_after(
                "InventoryWalk._merge",
                "file_count = ...",
                """
                if self.on_unreferenced:
                    self.on_unreferenced(files[:file_count])
                """,
            ),
            Edit("_unreferenced", "return ...", "return view.applied_index, blobs"),
        ],
        tests={
            "unit": ["test_sweep_removes_only_unreferenced_blobs_below_the_watermark"],
            "sim": _NODE_SIMULATION,
            "integration": ["test_sweep_keeps_referenced_and_recent_blobs"],
        },
    ),
    # Conditions, request IDs and determinism
    Mutant(
        name="M31",
        bug="The newer Last-Modified time wins instead of the later log entry.",
        promises=("P2", "P8"),
        edits=[
            insert_after(
                "BucketChange.place",
                "current = self.current(...)",
                """
                if current is not None and current.modified_ms > record.modified_ms:
                    return current
                """,
            )
        ],
        tests={
            "unit": ["test_the_later_entry_wins_whatever_the_clocks_say"],
            "sim": ["test_the_later_put_wins_after_the_clocks_went_back"],
            "integration": ["test_clock_jump_affects_only_signature_validity"],
        },
    ),
    Mutant(
        name="M32",
        bug="A write condition is checked only before the log, and not during apply.",
        promises=("P2",),
        edits=[Edit("decide_put_object", "write_refusal(...)", "None")],
        tests={
            "unit": ["test_second_conditional_create_is_rejected"],
            "sim": _NODE_SIMULATION,
            "prove": [_PARTITIONED_CLUSTER],
        },
    ),
    Mutant(
        name="M33",
        bug="Request IDs are not remembered.",
        promises=("P4",),
        edits=[
            Edit(
                "Batch._apply_operations",
                "encoded = self._rows.stored_result(ANY_id)",
                """
                encoded = None
                self._rows.take(keys.request_key(ANY_id))
                """,
            )
        ],
        tests={
            "unit": ["test_a_resend_gets_the_first_answer_and_changes_nothing"],
            "sim": _NODE_SIMULATION,
        },
    ),
    Mutant(
        name="M34",
        bug="Request IDs are lost when a snapshot is installed.",
        promises=("P4",),
        edits=[
            insert_after(
                "CatalogStore.install_snapshot",
                "self._generation = ...",
                """
                with begin(self._environment, write=True) as transaction:
                    cursor = transaction.cursor()
                    while cursor.set_range(b"P") and cursor.key().startswith(b"P"):
                        cursor.delete()
                """,
            )
        ],
        tests={
            "unit": ["test_a_snapshot_is_the_catalog_and_becomes_a_new_generation"],
            "sim": ["test_resent_request_is_deduplicated_after_a_snapshot_install"],
        },
    ),
    Mutant(
        name="M35",
        bug="A write gets a 503 although its proposal was sent and may commit.",
        promises=("P2", "P3", "P6"),
        edits=[Edit("Operations.expire", "not operation.was_unknown and ...", "True")],
        tests={
            "sim": ["test_write_with_a_lost_reply_is_unknown_not_refused"],
            "integration": ["test_once_unknown_no_refusal_makes_it_definite"],
        },
    ),
    Mutant(
        name="M36",
        bug="Applying a command reads the clock.",
        promises=("P11",),
        edits=[
            Edit(
                "decide_put_object",
                "command.modified_ms",
                '__import__("time").time_ns()',
                within="ObjectRecord(...)",
            )
        ],
        tests={
            "unit": ["test_equal_state_and_command_give_equal_writes"],
            "sim": _NODE_SIMULATION,
        },
    ),
    Mutant(
        name="M37",
        bug="Applying a command iterates over a set.",
        promises=("P11",),
        edits=[
            Edit(
                "decide_new_blob",
                "missing = [ANY_node for member in ANY_all if ANY_test]",
                "missing = {ANY_node for member in ANY_all if ANY_test}",
            )
        ],
        tests={
            "unit": ["test_every_process_makes_the_same_catalog"],
            "sim": ["test_missing_replicas_are_recorded_in_a_deterministic_order"],
        },
    ),
    Mutant(
        name="M38",
        bug="A membership change starts before the previous one is committed.",
        promises=("P9", "P10"),
        edits=[delete("check_change", "if not last_list_committed: ...")],
        tests={
            "unit": ["test_a_list_waits_for_the_one_before"],
            "sim": ["test_a_directed_schedule_needs_its_hook[lists_unguarded]"],
        },
    ),
    # Authentication
    Mutant(
        name="M39",
        bug="Any prefix of the correct signature is accepted.",
        promises=("P20",),
        edits=[
            Edit(
                "verify",
                "hmac.compare_digest(ANY_expected, ANY_given)",
                "ANY_expected.startswith(ANY_given)",
                uses="signing_key",
            )
        ],
        tests={"hostile": ["test_a_changed_request_is_refused"]},
    ),
    Mutant(
        name="M40",
        bug="Unsigned x-amz-* headers are accepted.",
        promises=("P20",),
        edits=[
            Edit(
                "_check_all_signed",
                "ANY_names = [name for name in ANY_all if name.startswith(ANY_prefixes)]",
                "ANY_names: list[str] = [name for name in ANY_all if not name]",
            )
        ],
        tests={
            "unit": ["test_unsigned_amz_headers_are_refused"],
            "hostile": [
                "test_unsigned_host_or_amz_header_is_refused",
                "test_a_changed_request_is_refused",
            ],
        },
    ),
    Mutant(
        name="M41",
        bug="The signature of a trailer is not verified.",
        promises=("P20",),
        edits=[
            Edit("AwsChunkedDecoder._verify_trailer", "self._continue_chain(...)", "assert signed")
        ],
        tests={
            "unit": ["test_broken_signatures"],
            "hostile": ["test_tampered_signed_trailers_store_nothing"],
        },
    ),
    Mutant(
        name="M42",
        bug="An anonymous DELETE bypasses authentication.",
        promises=("P20",),
        edits=[
            insert_before(
                "Authenticator.authenticate",
                "if isinstance(..., Anonymous): ...",
                """
                if isinstance(claim, Anonymous) and head.method == "DELETE" and self._records:
                    record = next(iter(self._records.values()))
                    return as_anonymous(head).__replace__(access_key=record.access_key), record
                """,
                uses="Anonymous",
            )
        ],
        tests={"hostile": ["test_every_route_refuses_invalid_credentials"]},
    ),
    # Wire protocols
    Mutant(
        name="M43",
        bug="A gzip request body is decompressed before it is stored.",
        promises=("P7",),
        edits=[
            insert_after(
                "Upload.read_whole",
                "self._running.update(data)",
                r"""
                if data[:2] == b"\x1f\x8b":
                    data = __import__("gzip").decompress(data)
                """,
            )
        ],
        tests={
            "unit": ["test_compressed_body_is_not_decoded"],
            "hostile": ["test_compressed_bodies_are_stored_as_sent"],
        },
    ),
    Mutant(
        name="M44",
        bug="The object key is percent-decoded twice.",
        promises=("P7",),
        edits=[Edit("percent_decode", "unquote_to_bytes(text)", "unquote_to_bytes(ORIGINAL)")],
        tests={
            "unit": ["test_path_style"],
            "hostile": ["test_keys_that_look_like_paths_or_escapes_stay_distinct"],
        },
    ),
    Mutant(
        name="M45",
        bug="Request headers have no deadline.",
        promises=("P18",),
        edits=[
            Edit("Connection.data_received", "HEADERS_S_MAX", "1e9", uses="HEADERS_S_MAX"),
            # This deadline covers headers that start to arrive before the server waits for them.
            Edit("Connection._next_head", "HEADERS_S_MAX", "1e9"),
        ],
        tests={
            "unit": ["test_head_deadline_starts_at_the_first_byte"],
            "hostile": ["test_slow_flood_blocks_no_client_and_times_out"],
        },
    ),
    Mutant(
        name="M46",
        bug="The node port unpickles frames.",
        promises=("P20",),
        edits=[
            insert_before(
                "decode",
                "if ... == APP_BYTE: ...",
                r"""
                if frame[:1] == b"\x80":
                    import pickle
                    pickle.loads(frame)
                """,
                uses="APP_BYTE",
            )
        ],
        tests={
            "unit": ["test_no_raft_module_imports_pickle"],
            "hostile": ["test_a_pickle_is_never_loaded"],
        },
    ),
    Mutant(
        name="M47",
        bug="The length of a frame without TLS has no upper limit.",
        promises=("P18",),
        edits=[
            Edit(
                "_check_length",
                "not ANY_min <= ANY_length <= FRAME_BYTES_MAX",
                "ANY_length < ANY_min",
            )
        ],
        tests={
            "unit": ["test_a_frame_beyond_the_cap_is_refused_before_it_is_allocated"],
            "hostile": ["test_an_invalid_frame_from_a_peer_closes_its_connection"],
        },
    ),
    # Listings, multipart uploads and copies
    Mutant(
        name="M48",
        bug="A listing page starts with the last key of the previous page.",
        promises=("P6",),
        edits=[Edit("first_target", r'after + b"\x00"', "after")],
        tests={
            "property": [
                "test_page_matches_the_reference_listing",
                "test_pages_joined_equal_one_listing",
                "test_a_common_prefix_costs_one_seek",
            ],
            "sim": ["test_common_prefixes_are_listed_once_across_leader_changes"],
        },
    ),
    Mutant(
        name="M49",
        bug="A listing continues inside a common prefix that it already returned.",
        promises=("P6",),
        edits=[Edit("scan_keys", "successor(last)", r'last + b"\x00"', uses="successor")],
        tests={
            "property": [
                "test_page_matches_the_reference_listing",
                "test_pages_joined_equal_one_listing",
                "test_a_common_prefix_costs_one_seek",
            ],
            "sim": ["test_common_prefixes_are_listed_once_across_leader_changes"],
        },
    ),
    Mutant(
        name="M50",
        bug="A listing page is read in two transactions.",
        promises=("P6",),
        edits=[
            Edit(
                "BucketService.list_keys",
                "return await _list(session, access_key, bucket, scan, inspect)",
                """
                first = partial(scan, limit=limit // 2)
                one = await _list(session, access_key, bucket, first, inspect)
                if isinstance(one, Rejection) or not one.truncated or one.last is None:
                    return one
                second = partial(scan, after=one.last, limit=limit - limit // 2, is_inside=False)
                two = await _list(session, access_key, bucket, second, inspect)
                if isinstance(two, Rejection):
                    return two
                return type(one)(
                    objects=[*one.objects, *two.objects],
                    common_prefixes=[*one.common_prefixes, *two.common_prefixes],
                    last=two.last or one.last,
                    truncated=two.truncated,
                )
                """,
            )
        ],
        tests={"unit": ["test_listing_page_comes_from_one_view"], "sim": _NODE_SIMULATION},
    ),
    Mutant(
        name="M51",
        bug="The parts of an object are assembled in order of arrival.",
        promises=("P5",),
        edits=[
            Edit(
                "assemble",
                "chosen = [ANY_part for part in ANY_all]",
                """
                chosen = sorted((ANY_part for part in ANY_all), key=lambda part: part.modified_ms)
                """,
            )
        ],
        tests={
            "unit": [
                "test_complete_makes_one_object_of_the_listed_parts",
                "test_parts_stand_in_the_order_of_their_numbers",
            ],
            "sim": _NODE_SIMULATION,
        },
    ),
    Mutant(
        name="M52",
        bug="Parts that a completed upload does not use are never released.",
        promises=("P14",),
        edits=[
            Edit(
                "decide_complete_upload",
                "listed",
                "parts",
                within="if ...: change.references.release_part(part)",
            )
        ],
        tests={
            "unit": [
                "test_complete_makes_one_object_of_the_listed_parts",
                "test_parts_are_released_with_their_last_reference",
            ],
            "sim": ["test_no_part_outlives_its_object"],
        },
    ),
    Mutant(
        name="M53",
        bug="A copy uses the source that it read earlier, even if that has changed.",
        promises=("P2",),
        edits=[delete("_copy_source", "if command.expect_commit_index not in ...: ...")],
        tests={
            "unit": ["test_a_copy_of_bytes_read_before_needs_the_same_source_version"],
            "sim": ["test_copy_overtaken_by_a_put_has_the_new_bytes"],
        },
    ),
    # Reader slots and range reads
    Mutant(
        name="M54",
        bug="The LMDB reader slots of dead processes are never freed.",
        promises=("P18",),
        edits=[Edit("CatalogStore.clear_stale_readers", "self._environment.reader_check()", "0")],
        tests={
            "unit": ["test_the_slot_of_a_killed_reader_is_freed"],
            "integration": ["test_abandoned_read_transaction_pins_no_pages[killed]"],
        },
    ),
    Mutant(
        name="M55",
        bug="A range read verifies only the first block.",
        promises=("P7",),
        edits=[Edit("OpenedFile.read_block", "check_block(...)", "if index == 0: ORIGINAL")],
        tests={
            "unit": ["test_flipped_bits_in_the_body"],
            "sim": ["test_range_over_a_corrupt_second_block_returns_correct_bytes"],
            "integration": ["test_corrupt_replica_is_read_from_a_peer_and_repaired[middle block]"],
        },
    ),
    # Quotas
    Mutant(
        name="M56",
        bug="Only the gateway checks the quota of a PUT, so concurrent writers exceed it.",
        promises=("P23",),
        edits=[Edit("decide_put_object", "change.quota_refusal()", "None")],
        tests={
            "unit": ["test_bucket_fills_exactly_to_its_byte_limit"],
            "integration": ["test_concurrent_writers_on_all_nodes_cannot_exceed_the_quota"],
        },
    ),
    # Backups
    Mutant(
        name="M57",
        bug="Garbage collection ignores the hold of a running backup.",
        promises=("P13",),
        edits=[Edit("GcHold.keeps", "self.index < released_index", "False")],
        tests={
            "unit": ["test_hold_keeps_the_blobs_that_were_deleted_after_it"],
            "integration": [
                "test_hold_outlives_its_leader_and_its_garbage_is_collected_afterwards"
            ],
        },
    ),
    # Encryption
    Mutant(
        name="M58",
        bug="A copy shares the ciphertext of its source, but not its data key.",
        promises=("P7",),
        edits=[Edit("_shared_bytes", "_has_same_key(...)", "True")],
        tests={
            "unit": ["test_copy_shares_a_body_only_with_its_data_key"],
            "integration": ["test_copy_between_any_two_modes_returns_the_same_bytes"],
        },
    ),
    # Quorum reads
    Mutant(
        name="M59",
        bug="A core publishes its log position only after it has acknowledged the entries.",
        promises=("P8",),
        edits=[delete("RaftNode._tick", "self.listener.publish_position()")],
        tests={"sim": [_FREQUENT_READS]},
    ),
    Mutant(
        name="M60",
        bug="A leader's gateway passes a quorum read without a majority.",
        promises=("P8", "P15"),
        edits=[
            Edit("QuorumReads._follow_members", "replies_needed(...)", "int(not state.is_leader)")
        ],
        tests={"sim": [_DEPOSED_LEADER]},
    ),
    Mutant(
        name="M61",
        bug="A gateway keeps the majority of its first member list.",
        promises=("P8", "P15"),
        edits=[
            Edit(
                "QuorumReads._follow_members",
                "replies_needed(...)",
                'vars(self).setdefault("first_majority", ORIGINAL)',
            )
        ],
        tests={"sim": ["test_single_node_that_has_grown_needs_the_new_majority"]},
    ),
    Mutant(
        name="M62",
        bug="A quorum read counts a reply from another term.",
        promises=("P8", "P15"),
        edits=[
            Edit(
                "judge",
                "if not agrees(...): ...",
                "if not agrees(own, reply): continue",
                uses="agrees",
            )
        ],
        tests={"sim": [_DEPOSED_LEADER]},
    ),
    Mutant(
        name="M63",
        bug="A quorum read passes before the catalog has applied the leader's index.",
        promises=("P8",),
        edits=[Edit("QuorumReads._reach", "own.applied_index >= leader.log_index", "True")],
        tests={"sim": [_FREQUENT_READS]},
    ),
    Mutant(
        name="M64",
        bug="A read joins a quorum read that began before it.",
        promises=("P8",),
        edits=[
            Edit(
                "QuorumReads.barrier",
                "self._next.append(ANY_result)",
                "(self._in_flight or self._next).append(ANY_result)",
            )
        ],
        tests={"sim": ["test_read_does_not_share_a_round_that_began_before_it"]},
    ),
    # Transactions and the change feed
    Mutant(
        name="M65",
        bug="A transaction checks only its first condition.",
        promises=("P24",),
        edits=[
            Edit(
                "decide_transact",
                "enumerate(command.conditions)",
                "enumerate(command.conditions[:1])",
            )
        ],
        tests={
            "unit": ["test_every_failed_condition_is_named_and_nothing_changes"],
            "sim": [_BANK_SIMULATION],
            "prove": [_PARTITIONED_CLUSTER],
        },
    ),
    Mutant(
        name="M66",
        bug="The cursor of a full page of the feed passes the first event of the next page.",
        promises=("P25",),
        edits=[insert_after("read_events", "has_more = True", "position = entry.position")],
        tests={"sim": [_BANK_SIMULATION], "prove": [_PARTITIONED_CLUSTER]},
    ),
    Mutant(
        name="M67",
        bug="Deleting a multipart version releases its parts, although another one shares them.",
        promises=("P13",),
        edits=[Edit("References.release_manifest", "self._count_manifest(...) == 0", "True")],
        tests={
            "unit": ["test_shared_parts_stay_until_their_last_version_is_deleted"],
            "sim": [_BANK_SIMULATION],
        },
    ),
    # Dropping replicas
    Mutant(
        name="M68",
        bug="A drop counts verified holders that are no longer listed.",
        promises=("P26",),
        edits=[
            Edit(
                "decide_drop_replicas",
                "set(remaining_holders).intersection(surplus.keep)",
                "surplus.keep",
            )
        ],
        tests={"unit": ["test_competing_drops_leave_r_holders"]},
    ),
    Mutant(
        name="M69",
        bug="A node is listed again for a replica that it is about to unlink.",
        promises=("P26",),
        edits=[Edit("refused_gains", "fenced(...)", "frozenset()")],
        tests={"unit": ["test_dropped_replica_is_not_listed_again_until_its_row_is_cleared"]},
    ),
    Mutant(
        name="M70",
        bug="A replica is unlinked although a reader has pinned it.",
        promises=("P26",),
        edits=[Edit("Pins.unpinned", "not self._is_pinned(...)", "True")],
        tests={"sim": ["test_pinned_replica_stays_until_its_reader_ends"]},
    ),
    # Storage nodes
    Mutant(
        name="M71",
        bug="Storage nodes count toward Raft's quorums, although the list gives them no vote.",
        promises=("P12", "P15"),
        edits=[
            insert_before(
                "Membership._propagate",
                "non_voters = ...",
                "self.voters, self.storage_nodes = members.nodes, frozenset()",
            )
        ],
        tests={"sim": ["test_one_voter_and_all_storage_nodes_commit_nothing"]},
    ),
    # Redundancy
    Mutant(
        name="M72",
        bug="With a replica count, GC deletes a quarantined file that may be the last copy.",
        promises=("P7",),
        edits=[
            Edit(
                "Redundancy.is_restored", "self._enough", "self._enough * self.is_full_replication"
            )
        ],
        tests={"unit": ["test_quarantined_file_stays_while_it_may_be_needed"]},
    ),
    Mutant(
        name="M73",
        bug="A removal ignores the blobs that may be only on the member's missing disk.",
        promises=("P1",),
        edits=[Edit("_blobs_on_broken_disk", "node in situation.disk_broken", "False")],
        tests={"unit": ["test_blobs_that_may_be_on_a_missing_disk_need_consent"]},
    ),
    Mutant(
        name="M74",
        bug="Replicas that were written during a zone's outage stay in one zone after its return.",
        promises=("P1",),
        edits=[Edit("Planner.shortfall", "redundancy.missing_zones(...)", "0")],
        tests={"unit": ["test_replicas_in_one_zone_spread_when_the_other_returns"]},
    ),
    # Identities
    Mutant(
        name="M75",
        bug="A change of a user or a role does not reach the callers that depend on it.",
        promises=("P28",),
        edits=[Edit("has_other_rights", "signer.identities", "()")],
        tests={"sim": [_REVOCATIONS]},
    ),
    Mutant(
        name="M76",
        bug="A change of a group, a policy, an issuer or a seal does not advance the epoch.",
        promises=("P28",),
        edits=[Edit("decide_change_identities", "_is_shared(...)", "False")],
        tests={"sim": [_REVOCATIONS]},
    ),
    Mutant(
        name="M77",
        bug="Apply accepts an upload whose permission was revoked while its body arrived.",
        promises=("P28",),
        edits=[Edit("authorized_bucket", "has_other_rights(...)", "False")],
        tests={"sim": [_REVOCATIONS]},
    ),
    Mutant(
        name="M78",
        bug="A session outlives its key if a new key has the same id.",
        promises=("P28",),
        edits=[Edit("_parent_key", "key.incarnation != claims.parent_incarnation", "False")],
        tests={"sim": [_REVOCATIONS]},
    ),
    # Group commit
    Mutant(
        name="M79",
        bug="The files of a group are not synced.",
        promises=("P1", "P12"),
        edits=[delete("store_group", "file.fsync()")],
        tests={"crash": [_GROUP_COMMIT], "sim": _NODE_SIMULATION},
    ),
    Mutant(
        name="M80",
        bug="The directory entries of a group are not synced.",
        promises=("P1", "P12"),
        edits=[
            Edit("store_group", "with batch.syncing_directories(): ANY_body", "if True: ANY_body")
        ],
        tests={"crash": [_GROUP_COMMIT], "sim": _NODE_SIMULATION},
    ),
    Mutant(
        name="M81",
        bug="Only the first directory of a group is synced.",
        promises=("P1", "P12"),
        edits=[Edit("_NewFiles.syncing_directories", "sorted(directories)", "[min(directories)]")],
        tests={"crash": [_GROUP_COMMIT]},
    ),
    Mutant(
        name="M82",
        bug="The blobs of a group that ran out of space count as stored.",
        promises=("P1", "P12"),
        edits=[Edit("GroupCommit._store", "self._store([blob])[0]", "None")],
        tests={"crash": [_GROUP_COMMIT]},
    ),
    Mutant(
        name="M83",
        bug="A peer acknowledges a small blob when it is queued, before it is durable.",
        promises=("P12",),
        edits=[
            insert_after(
                "PutReceiver._receive",
                "self._storing[result] = number",
                "self._answer(number, None)",
            )
        ],
        tests={"integration": ["test_stalled_group_does_not_hold_up_later_writes"]},
    ),
    Mutant(
        name="M84",
        bug="A peer stores a small blob without verifying it.",
        promises=("P7",),
        edits=[Edit("PutReceiver._receive", "crc64nvme(data) != crc", "False")],
        tests={"integration": ["test_corrupt_blob_fails_alone"]},
    ),
    # Quorum reads beside writes
    Mutant(
        name="M85",
        bug="A leader publishes its commit index only after it has sent the results.",
        promises=("P8",),
        edits=[delete("RaftNode.apply_committed", "self.listener.publish_position()")],
        tests={"sim": [_FREQUENT_READS]},
    ),
    Mutant(
        name="M86",
        bug="A leader's gateway replies with its applied index instead of its commit index.",
        promises=("P8",),
        edits=[Edit("Reply.of", "index = own.commit_index", "index = own.applied_index")],
        tests={"sim": [_FREQUENT_READS]},
    ),
    Mutant(
        name="M87",
        bug="A quorum read passes after a catch-up that has failed.",
        promises=("P8",),
        edits=[
            Edit(
                "QuorumReads._reach",
                "own.applied_index >= leader.log_index",
                "ORIGINAL or self._is_catching_up",
            )
        ],
        tests={"sim": ["test_catch_up_that_fails_does_not_pass_the_read"]},
    ),
    Mutant(
        name="M88",
        bug="A gateway gives its core a leader's last index as a commit index.",
        promises=("P12",),
        edits=[Edit("QuorumReads._may_catch_up", "leader.standing == ANY_standing", "True")],
        tests={"sim": ["test_last_index_of_a_leader_is_not_taken_for_a_commit"]},
    ),
    Mutant(
        name="M89",
        bug="A new leader publishes its commit index before it has committed in its term.",
        promises=("P8",),
        edits=[
            Edit(
                "RaftNode.settled_state",
                "self.acknowledged_index",
                "self.commit_index",
            )
        ],
        tests={"sim": ["test_new_leader_does_not_answer_with_an_outdated_commit_index"]},
    ),
    # Bucket snapshots
    Mutant(
        name="M90",
        bug="A before-image takes no reference to its blob.",
        promises=("P29",),
        edits=[delete("BucketChange._keep_image", "self.references.share(current)")],
        tests={"property": [_HISTORY_MODEL]},
    ),
    Mutant(
        name="M91",
        bug="Only a key's first change keeps a before-image, despite later snapshots.",
        promises=("P29", "P30"),
        edits=[Edit("ImageRecorder.keep", "since > history.newest", "since > 0")],
        tests={"property": [_HISTORY_MODEL], "sim": [_HISTORY_FAILOVERS]},
    ),
    Mutant(
        name="M92",
        bug="Trimming deletes the before-images of other snapshots.",
        promises=("P29",),
        edits=[Edit("_trim_range", "_is_in_snapshot(...)", "False")],
        tests={"property": [_HISTORY_MODEL]},
    ),
    Mutant(
        name="M93",
        bug="Trimming does not release the blobs of before-images.",
        promises=("P14",),
        edits=[delete("_trim_range", "references.release(record.blob)")],
        tests={"property": [_HISTORY_MODEL]},
    ),
    Mutant(
        name="M94",
        bug="The state at a time includes the first change after that time.",
        promises=("P29",),
        edits=[Edit("ImageRecorder._mark_time", "self._number - 1", "self._number")],
        tests={"property": [_HISTORY_MODEL]},
    ),
    Mutant(
        name="M95",
        bug="A diff reports a key once for each of its changes.",
        promises=("P29",),
        edits=[Edit("changed_keys", "span.since <= first", "True", uses="spans_after")],
        tests={"property": [_HISTORY_MODEL]},
    ),
    Mutant(
        name="M96",
        bug="Readers see each batch of a rollback.",
        promises=("P30",),
        edits=[Edit("start_switch", "Switch(...)", "Switch(task.prefix, 1 << 62)")],
        tests={"property": [_HISTORY_MODEL], "sim": [_HISTORY_FAILOVERS]},
    ),
    Mutant(
        name="M97",
        bug="Clients can write to the range of a running rollback.",
        promises=("P30",),
        edits=[Edit("conflicts_with_switch", "is_switching(...)", "False")],
        tests={"property": [_HISTORY_MODEL]},
    ),
    Mutant(
        name="M98",
        bug="A rollback keeps the keys that were added after the snapshot.",
        promises=("P30",),
        edits=[Edit("needs_write", "not is_same_object(...)", "ORIGINAL and difference.new")],
        tests={"property": [_HISTORY_MODEL], "sim": [_HISTORY_FAILOVERS]},
    ),
    Mutant(
        name="M99",
        bug="A rollback or fork ends after its first batch.",
        promises=("P30",),
        edits=[Edit("_write_step", "replace(task, cursor=cursor)", 'replace(task, cursor=b"")')],
        tests={"property": [_HISTORY_MODEL], "sim": [_HISTORY_FAILOVERS]},
    ),
    Mutant(
        name="M100",
        bug="A rollback of a suspended bucket replaces null versions.",
        promises=("P30",),
        edits=[
            Edit("apply_batch", "versioning is Versioning.SUSPENDED", "False", uses="BucketChange")
        ],
        tests={"property": [_HISTORY_MODEL]},
    ),
    Mutant(
        name="M101",
        bug="The feed shows the events of an unfinished rollback.",
        promises=("P30",),
        edits=[Edit("_visible_end", "bucket.switch is None", "True")],
        tests={"property": [_HISTORY_MODEL]},
    ),
    # Erasure coding
    Mutant(
        name="M102",
        bug="Apply lists fragments that a sweep may have deleted.",
        promises=("P31",),
        edits=[Edit("can_list", "_are_fresh(...)", "True")],
        tests={"unit": [f"{_ERASURE_MODEL}[encode repair sweep]"]},
    ),
    Mutant(
        name="M103",
        bug="Apply lists fragments on nodes that are no longer members.",
        promises=("P31",),
        edits=[Edit("can_list", "_are_staying(...)", "True")],
        tests={"unit": [f"{_ERASURE_MODEL}[encode repair wipe read]"]},
    ),
    Mutant(
        name="M104",
        bug="Competing repairs put two fragments of a blob on one member.",
        promises=("P31",),
        edits=[Edit("can_list", "_are_apart(...)", "True")],
        tests={"unit": [f"{_ERASURE_MODEL}[repair repair lose read]"]},
    ),
    Mutant(
        name="M105",
        bug="A rebuilt fragment may have other bytes than the lost one.",
        promises=("P31",),
        edits=[Edit("decide_replace_fragments", "_has_same_bytes(...)", "True")],
        tests={"unit": [f"{_ERASURE_MODEL}[repair miscompute]"]},
    ),
    Mutant(
        name="M106",
        bug="Decoding lists replicas that their holders are about to unlink.",
        promises=("P31",),
        edits=[Edit("decide_decode_blob", "_may_unlink(...)", "False")],
        tests={"unit": [f"{_ERASURE_MODEL}[encode decode pull]"]},
    ),
    Mutant(
        name="M107",
        bug="Decoding forgets the fragments without a write quorum of replicas.",
        promises=("P31",),
        edits=[Edit("decide_decode_blob", "_is_quorum(...)", "True")],
        tests={"unit": [f"{_ERASURE_MODEL}[decode wipe read]"]},
    ),
    Mutant(
        name="M108",
        bug="Fragments are listed although their files were never committed.",
        promises=("P31",),
        edits=[
            insert_before(
                "_commit",
                "stored = await target.commit()",
                "return Fragment(new.blob, size_bytes, crc64, new.node)",
                uses="Fragment",
            )
        ],
        tests={"sim": [f"{_ERASURE_FAULTS}[rot]"]},
    ),
    Mutant(
        name="M109",
        bug="The rows of replaced fragments are never forgotten.",
        promises=("P31",),
        edits=[Edit("_change_form", "fragment not in new", "False")],
        tests={"sim": [f"{_ERASURE_FAULTS}[off]"]},
    ),
    Mutant(
        name="M110",
        bug="The status counts each fragment as a whole replica.",
        promises=("P27",),
        edits=[
            Edit(
                "Redundancy.zone_failures_survived",
                "self.failures_survived(holders)",
                "ORIGINAL + self.needed - 1",
            )
        ],
        tests={"sim": ["test_status_admits_that_a_zone_holds_too_many_fragments"]},
    ),
    Mutant(
        name="M111",
        bug="The encoder deletes its fragments when the outcome of its command is unknown.",
        promises=("P13",),
        edits=[Edit("Recoder._new_fragments", "(Unavailable, Corruption, DiskFull)", "Exception")],
        tests={"sim": ["test_fragments_stay_when_the_answer_to_their_commit_is_lost"]},
    ),
    Mutant(
        name="M112",
        bug="A degraded read decodes from fragments in the wrong order, and does not verify.",
        promises=("P7", "P32"),
        edits=[
            Edit("RowReader.read", "Coder(known, missing)", "Coder(known[::-1], missing)"),
            Edit("RowReader.read", "self._verifies", "False"),
        ],
        tests={"sim": [f"{_ERASURE_FAULTS}[down]"]},
    ),
    Mutant(
        name="M113",
        bug="The encoder stores wrong parity, and does not verify it.",
        promises=("P1", "P32"),
        edits=[Edit("encode", "await _verify(row, scheme)", "row[-1] = row[0]", uses="Coder")],
        tests={"sim": [f"{_ERASURE_FAULTS}[down]"]},
    ),
    # Mirrors
    Mutant(
        name="M114",
        bug="Readers see a round while its task applies it.",
        promises=("P33",),
        edits=[Edit("start_switch", "Switch(...)", "Switch('hidden/', task.task_id)")],
        tests={"property": [_MIRROR_MODEL]},
    ),
    Mutant(
        name="M115",
        bug="A large round ends after its first batch.",
        promises=("P33",),
        edits=[Edit("decide_commit_round", "not cursor", "True")],
        tests={"property": [_MIRROR_MODEL], "integration": [_MIRRORED_BANK]},
    ),
    Mutant(
        name="M116",
        bug="The source's differences leave out deletions.",
        promises=("P33",),
        edits=[Edit("PageReader._differences", "Entry(key=key, version=None)", "None")],
        tests={"integration": [_MIRRORED_BANK]},
    ),
    Mutant(
        name="M117",
        bug="A full comparison keeps the keys that the source has deleted.",
        promises=("P33",),
        edits=[Edit("Transfer._delete_unlisted", "key not in listed", "False")],
        tests={"integration": [_MIRRORED_BANK]},
    ),
    Mutant(
        name="M118",
        bug="`sos mirror wait` accepts the state that the previous wait has seen.",
        promises=("P34",),
        edits=[Edit("MirrorClient.catch_up", "row['revision']", "max(1, ORIGINAL - 1)")],
        tests={"integration": [_MIRRORED_BANK]},
    ),
    Mutant(
        name="M119",
        bug="The source serves a mirror whose state it does not continue.",
        promises=("P35",),
        edits=[delete("MirrorSource._read", "self._check_lineage(view, bucket)")],
        tests={"integration": ["test_source_that_does_not_continue_the_base_is_refused"]},
    ),
    Mutant(
        name="M120",
        bug="The target opens a round from a source that has gone back in time.",
        promises=("P35",),
        edits=[Edit("decide_begin_round", "state.position < base.position", "False")],
        tests={"unit": ["test_another_or_an_earlier_source_opens_no_round"]},
    ),
    # Lifecycle rules and master keys
    Mutant(
        name="M121",
        bug="Objects expire a day early.",
        promises=("P36",),
        edits=[Edit("LifecycleRule.expiry_ms", "self.days * DAY_MS", "(self.days - 1) * DAY_MS")],
        tests={"sim": [_LIFECYCLE]},
    ),
    Mutant(
        name="M122",
        bug="A lifecycle rule ignores the tags in its filter.",
        promises=("P36",),
        edits=[Edit("LifecycleRule.covers", "all(...)", "True")],
        tests={"sim": [_LIFECYCLE]},
    ),
    Mutant(
        name="M123",
        bug="One clock that is ahead makes objects expire.",
        promises=("P36",),
        edits=[Edit("time_of_majority", "latest[majority - 1]", "latest[0]")],
        tests={"sim": [_LIFECYCLE]},
    ),
    Mutant(
        name="M124",
        bug="The lifecycle scan skips the last prefix of the rules.",
        promises=("P36",),
        edits=[Edit("LifecycleScan._scan", "scan_prefixes(rules)", "ORIGINAL[:-1]")],
        tests={"sim": [_LIFECYCLE]},
    ),
    Mutant(
        name="M125",
        bug="A rotation leaves the data keys of open uploads under the old master key.",
        promises=("P37",),
        edits=[
            Edit(
                "_remaining_rows",
                "state.position < keys.behind(table)",
                "ORIGINAL and table != keys.UPLOAD",
            )
        ],
        tests={"sim": [_KEY_ROTATION]},
    ),
    Mutant(
        name="M126",
        bug="A rotation misses a data key that is copied behind its pass.",
        promises=("P37",),
        edits=[Edit("decide_rewrap_keys", "old.is_dirty", "False")],
        tests={"sim": [_KEY_ROTATION]},
    ),
    Mutant(
        name="M127",
        bug="A slow upload commits a data key under a retired master key.",
        promises=("P37",),
        edits=[Edit("master_key_refusal", "encryption.key_id not in state.key_ids", "False")],
        tests={"sim": [_KEY_ROTATION]},
    ),
    Mutant(
        name="M128",
        bug="A carried Deny misses a namesake who is created later.",
        promises=("P38",),
        edits=[
            Edit(
                "_Mapper.policy",
                "self._notes.as_bindings()",
                "replace(self._notes, names={}).as_bindings()",
            )
        ],
        tests={"integration": ["test_move_reports_every_difference[import]"]},
    ),
    Mutant(
        name="M129",
        bug="A promotion starts the lifecycle rules that the source had paused.",
        promises=("P38",),
        edits=[
            Edit(
                "plan_promotion",
                "_plan(sides, promoted, present, kms_key)",
                "replace(plan := ORIGINAL, "
                "handover=replace(plan.handover, pauses_lifecycle=False))",
            )
        ],
        tests={"integration": ["test_move_reports_every_difference[promotion]"]},
    ),
    Mutant(
        name="M130",
        bug="A fork does not report where it is more open than its source.",
        promises=("P38",),
        edits=[
            Edit(
                "_fork_differences",
                "compare(...)",
                "[one for one in ORIGINAL if one.consequence is not Consequence.MORE_OPEN]",
            )
        ],
        tests={"integration": ["test_move_reports_every_difference[fork]"]},
    ),
    Mutant(
        name="M131",
        bug="A node that is short of space deletes fragments that a commit can still list.",
        promises=("P13",),
        edits=[
            Edit("decide_abandon_fragments", "map(AddTombstone, unused)", "()"),
            Edit("_permanently_unreferenced", "id_refusal(view, blob) is not None", "True"),
        ],
        tests={"sim": ["test_late_commit_cannot_list_fragments_that_were_deleted_for_space"]},
    ),
    # Encoding on arrival
    Mutant(
        name="M132",
        bug="An upload is acknowledged once K of its K+M fragments are synced.",
        promises=("P39",),
        edits=[
            Edit("FragmentWriter._wait_for_all", "self._scheme.total", "self._scheme.data"),
            Edit(
                "FragmentWriter.write",
                "map(_confirmed, ..., ..., ..., strict=True)",
                "map(lambda blob, one, size, crc: Fragment(blob, size, crc.to_bytes(8), one.node), "
                "self._targets, streams, sizes, crcs)",
            ),
        ],
        tests={
            "sim": ["test_acknowledged_upload_survives_a_blackout_and_the_loss_of_a_node[small]"]
        },
    ),
    Mutant(
        name="M133",
        bug="An upload is committed with a fragment on an incarnation that was replaced.",
        promises=("P39",),
        edits=[Edit("_decide_encoded", "can_list(...)", "True")],
        tests={
            "unit": ["test_body_is_refused_if_a_holder_does_not_stay"],
            "sim": ["test_fragment_of_a_replaced_incarnation_is_not_committed"],
        },
    ),
    Mutant(
        name="M134",
        bug="An upload is committed with fragments that do not cover its body.",
        promises=("P39",),
        edits=[Edit("_decide_encoded", "is_complete(...)", "True")],
        tests={"unit": ["test_body_needs_all_fragments_apart"]},
    ),
    Mutant(
        name="M135",
        bug="An upload is committed in a scheme that the operator has replaced.",
        promises=("P39",),
        edits=[Edit("_decide_encoded", "scheme_on_arrival(...)", "ORIGINAL and body.scheme")],
        tests={"sim": ["test_setting_that_changes_before_the_commit_holds_for_the_upload[scheme]"]},
    ),
    Mutant(
        name="M136",
        bug="An upload to an exempt bucket is committed as fragments.",
        promises=("P39",),
        edits=[Edit("scheme_on_arrival", "_is_exempt(...)", "False")],
        tests={"sim": ["test_setting_that_changes_before_the_commit_holds_for_the_upload[exempt]"]},
    ),
    Mutant(
        name="M137",
        bug="The feature level rises by itself while a member is disconnected.",
        promises=("P46",),
        edits=[Edit("UpgradeTimer.remaining_s", "len(times_s) < len(reports)", "False")],
        tests={"sim": ["test_level_waits_for_a_disconnected_member"]},
    ),
    Mutant(
        name="M138",
        bug="The leader sends a retried write with fragments to members that cannot apply it.",
        promises=("P39",),
        edits=[Edit("_IDEMPOTENT_VERSIONS", "LEVEL_ENCODED_BODIES", "LEVEL_PROTECTION")],
        tests={"unit": ["test_only_a_write_with_fragments_needs_level_16"]},
    ),
    Mutant(
        name="M139",
        bug="An upload is encoded although the operator has set `erasure-after`.",
        promises=("P39",),
        edits=[
            Edit("PlacementPolicy.encodes_on_arrival", "return ...", "return bool(self.erasure)")
        ],
        tests={"sim": ["test_upload_is_not_encoded_before_the_age_that_the_operator_has_set"]},
    ),
    Mutant(
        name="M140",
        bug="Fragments are committed although the body was corrupted in memory.",
        promises=("P39",),
        edits=[delete("ArrivalEncoder", "check_slices(...)")],
        tests={"sim": ["test_body_that_is_corrupted_in_memory_is_not_acknowledged"]},
    ),
    Mutant(
        name="M141",
        bug="The fallback to replicas stores a body that was corrupted in memory.",
        promises=("P39",),
        edits=[Edit("RetainedBody.replay", "crc != self.crc", "False")],
        tests={"sim": ["test_body_that_is_corrupted_in_memory_is_not_acknowledged"]},
    ),
    Mutant(
        name="M142",
        bug="An upload deletes its fragments when the outcome of its command is unknown.",
        promises=("P13",),
        edits=[
            Edit(
                "StagedBlob.commit",
                "(Unavailable, NotAllowed)",
                "Exception if self.written.scheme else ORIGINAL",
            )
        ],
        tests={"sim": ["test_fragments_of_an_upload_stay_when_its_answer_is_lost"]},
    ),
    Mutant(
        name="M143",
        bug="An upload is committed with fragments that the sweep has deleted.",
        promises=("P39",),
        edits=[Edit("id_refusal", "view.gc_watermark()", "0")],
        tests={"sim": ["test_upload_whose_fragments_were_swept_is_not_acknowledged"]},
    ),
    Mutant(
        name="M144",
        bug="An upload fails instead of falling back to replicas.",
        promises=("P39",),
        edits=[Edit("ArrivalEncoder._encode", "return self._fallback_after(...)", "raise")],
        tests={"sim": ["test_upload_falls_back_to_replicas_when_a_target_fails[full-small]"]},
    ),
    # Disk calls in threads
    Mutant(
        name="M145",
        bug="A follower acknowledges entries while their sync is running.",
        promises=("P12",),
        edits=[Edit("Follower._durable_part", "self._log.synced_index", "self._log.last_index")],
        tests={"sim": ["test_write_waits_for_the_sync_of_a_follower"]},
    ),
    Mutant(
        name="M146",
        bug="The leader commits entries while their sync is running.",
        promises=("P12",),
        edits=[delete("RaftEngine._SyncObj__applyLogEntries", "self._cap_commit()")],
        tests={"sim": ["test_write_waits_for_the_sync_of_the_leader"]},
    ),
    Mutant(
        name="M147",
        bug="The leader's commit ends in an entry of an older term.",
        promises=("P12",),
        edits=[Edit("RaftEngine._cap_commit", "self._commit_before_tick", "synced")],
        tests={"sim": ["test_commit_is_not_capped_at_an_entry_of_an_older_term"]},
    ),
    Mutant(
        name="M148",
        bug="The journal is compacted past the catalog's durable index.",
        promises=("P1",),
        edits=[Edit("RaftNode.compact", "min(...)", "self._engine.applied_index")],
        tests={"sim": ["test_compaction_stops_at_the_durable_index_of_the_catalog"]},
    ),
    Mutant(
        name="M149",
        bug="A sync counts for an entry that has replaced the written one.",
        promises=("P12",),
        edits=[Edit("FileJournal.synced_index", "self._cut_at is None", "True")],
        tests={"unit": ["test_sync_in_flight_does_not_count_for_an_entry_that_replaced_its_own"]},
    ),
    # Catalog checkpoints
    Mutant(
        name="M150",
        bug="The journal is compacted past the checkpoint.",
        promises=("P1", "P22"),
        edits=[Edit("CatalogStore.commit", "self._checkpoints is None", "True")],
        tests={"crash": ["test_power_cut_beside_commits_and_checkpoints_recovers"]},
    ),
    Mutant(
        name="M151",
        bug="A checkpoint's pages are reused before the next record is durable.",
        promises=("P1", "P22"),
        edits=[
            insert_before(
                "Checkpoints._take",
                "files.sync_data(descriptor)",
                "if len(self._pins) > 1: self._pins.pop(0).abort()",
            )
        ],
        tests={"crash": ["test_power_cut_beside_commits_and_checkpoints_recovers"]},
    ),
    Mutant(
        name="M152",
        bug="A checkpoint's record is written before its pages are synced.",
        promises=("P1", "P22"),
        edits=[delete("Checkpoints._take", "files.sync_data(descriptor)")],
        tests={"crash": ["test_power_cut_beside_commits_and_checkpoints_recovers"]},
    ),
    Mutant(
        name="M153",
        bug="Commits stop syncing before a record is durable.",
        promises=("P1", "P22"),
        edits=[
            delete("CatalogStore._switch_mode", "checkpoints.take()"),
            # These assertions would stop the process before the bug could tear the catalog.
            delete("Checkpoints.committing", "assert self._has_durable_record, ..."),
            delete("Checkpoints.committing", "assert self._pins, ..."),
        ],
        tests={"crash": ["test_power_cut_during_a_switch_or_a_stop_recovers"]},
    ),
    # Narrowed holds
    Mutant(
        name="M154",
        bug="A hold is narrowed to its own index, so it misses blobs written before the snapshot.",
        promises=("P13",),
        edits=[
            Edit(
                "GcHold.keeps",
                "first_index < self.snapshot_index < released_index",
                "first_index < self.index < released_index",
            )
        ],
        tests={"unit": ["test_narrowed_hold_keeps_exactly_the_blobs_of_its_snapshot"]},
    ),
    Mutant(
        name="M155",
        bug="A hold judges a fragment by its own id, which can be later than the snapshot.",
        promises=("P13",),
        edits=[Edit("GarbageCollector._skip_if_held", "row.parent_index is None", "True")],
        tests={"unit": ["test_narrowed_hold_judges_a_fragment_by_its_parent"]},
    ),
    # Compared members
    Mutant(
        name="M156",
        bug="The mark of a clean stop is still valid after a crash.",
        promises=("P27",),
        edits=[
            Edit("CleanMark.read", "mark.next_boot != self._identity.boot", "False"),
            Edit("check_clean_start", "reports.is_boot_in_catalog()", "False"),
        ],
        tests={
            "sim": ["test_member_that_may_have_lost_files_is_compared[crash_after_a_clean_start]"]
        },
    ),
    Mutant(
        name="M157",
        bug="The mark of a clean stop is valid although files were removed.",
        promises=("P27",),
        edits=[Edit("CleanMark.read", "digest != mark.directories", "False")],
        tests={
            "sim": ["test_member_that_may_have_lost_files_is_compared[file_removed_while_stopped]"]
        },
    ),
    Mutant(
        name="M158",
        bug="A stop that discards the report of a loss counts as clean.",
        promises=("P27",),
        edits=[Edit("ReplicaReporter.close", "all(...)", "True")],
        tests={
            "sim": ["test_member_that_may_have_lost_files_is_compared[stop_with_an_unsent_loss]"]
        },
    ),
    Mutant(
        name="M159",
        bug="A mark that was restored with its disk is used again.",
        promises=("P27",),
        edits=[delete("check_clean_start", "reports.report_boot()")],
        tests={
            "sim": ["test_member_that_may_have_lost_files_is_compared[second_start_from_one_mark]"]
        },
    ),
    Mutant(
        name="M160",
        bug="A removal relies on a comparison from before its request.",
        promises=("P27",),
        edits=[Edit("ResyncScheduler._trusts_kept_comparison", "not needs_newer", "True")],
        tests={"unit": ["test_removal_needs_a_comparison_that_began_after_it"]},
    ),
    Mutant(
        name="M161",
        bug="A member keeps a comparison that began before its gateway crashed.",
        promises=("P27",),
        edits=[Edit("InventoryState.take_result", "... == self.generation", "True")],
        tests={
            "unit": ["test_member_rejects_a_comparison_that_began_before_a_crash_of_its_gateway"]
        },
    ),
    # Conversion of MinIO's volumes
    Mutant(
        name="M162",
        bug="A drive that missed the end of a conversion starts it again.",
        promises=("P40",),
        edits=[Edit("needs_conversion", "not state.finished_drives(states)", "True")],
        tests={"unit": ["test_only_a_store_that_cannot_have_served_converts"]},
    ),
    Mutant(
        name="M163",
        bug="A client's upload counts as the copy of a version of MinIO.",
        promises=("P40",),
        edits=[Edit("Checklist.confirm", "pair.copy.origin == ...", "True")],
        tests={"unit": ["test_manifest_lists_only_unchanged_keys_with_a_copy_of_every_version"]},
    ),
    # Sign-on
    Mutant(
        name="M164",
        bug="A token with a wrong signature is accepted.",
        promises=("P41",),
        edits=[Edit("_is_signed_by", "return False", "return True")],
        tests={"unit": ["test_each_refusal_names_its_check"]},
    ),
    Mutant(
        name="M165",
        bug="A browser can finish the sign-in that another has started.",
        promises=("P41",),
        edits=[Edit("SingleSignOn._identify", "is_equal(answer.state, ...)", "True")],
        tests={"integration": ["test_answer_must_belong_to_the_browser_and_its_issuer"]},
    ),
    # Websites
    Mutant(
        name="M166",
        bug="A website serves private objects.",
        promises=("P42",),
        edits=[delete("PageFinder._find", "evaluator.check_operation(...)")],
        tests={"integration": ["test_each_document_needs_permission"]},
    ),
    Mutant(
        name="M167",
        bug="A pinned website serves the bucket's current objects.",
        promises=("P42",),
        edits=[Edit("PageFinder.release", "site.pin is None", "True")],
        tests={"integration": ["test_no_cached_copy_survives_an_undo"]},
    ),
    # Administrators
    Mutant(
        name="M168",
        bug="A limited key has its user's administrative actions.",
        promises=("P43",),
        edits=[Edit("_denial", "_is_limited(caller.key)", "False", uses="_is_limited")],
        tests={"integration": ["test_conditions_limits_and_disabling_apply"]},
    ),
    Mutant(
        name="M169",
        bug="Every user of the root account has every administrative action.",
        promises=("P43",),
        edits=[Edit("_denial", "decision.is_allowed", "True", uses="_is_limited")],
        tests={"integration": ["test_every_route_refuses_a_caller_without_its_action"]},
    ),
    Mutant(
        name="M170",
        bug="A Deny on a bucket does not bind a named administrator.",
        promises=("P43",),
        edits=[Edit("bucket_denial", "decision.is_explicit_deny", "False")],
        tests={"integration": ["test_identity_deny_of_each_declared_action_binds"]},
    ),
    # Spares
    Mutant(
        name="M171",
        bug="A hung member counts as a spare for as long as it does not fall behind.",
        promises=("P27",),
        edits=[Edit("PeerState._silent_s", "min(...)", "0.0")],
        tests={
            "sim": [
                "test_hung_majority_leaves_no_spare",
                f"{_HUNG_DISKS}[both followers under load]",
            ]
        },
    ),
    Mutant(
        name="M172",
        bug="may-stop counts a member that has not confirmed its test write.",
        promises=("P27",),
        edits=[Edit("only_working", "row.name in unproven", "False")],
        tests={"sim": ["test_may_stop_finds_a_hung_disk_that_no_status_shows"]},
    ),
    Mutant(
        name="M173",
        bug="may-stop answers from the status alone.",
        promises=("P27",),
        edits=[Edit("StopChecks.reasons_not_to_stop", "is_down(...)", "True")],
        tests={"sim": [f"{_HUNG_DISKS}[both followers]"]},
    ),
    Mutant(
        name="M174",
        bug="may-stop does not test blob disks.",
        promises=("P27",),
        edits=[Edit("DiskMonitor.check_writes", "disk.state.is_read", "False")],
        tests={"sim": [f"{_HUNG_DISKS}[blob disks]"]},
    ),
    Mutant(
        name="M175",
        bug="An idle leader does not test a disk for which a read waits.",
        promises=("P27",),
        edits=[Edit("PeerState.needs_test_write", "disk is None", "True")],
        tests={"sim": [f"{_HUNG_DISKS}[both idle followers]"]},
    ),
    Mutant(
        name="M176",
        bug="An emptied file counts as a replica or a fragment.",
        promises=("P27",),
        edits=[Edit("SizeCheck.run", "not sampled", "True")],
        tests={"sim": ["test_reports_can_be_relied_on_after_a_crash_has_emptied_files[fragments]"]},
    ),
    # The trusted time
    Mutant(
        name="M177",
        bug="Locks and lifecycle rules believe the time of the command.",
        promises=("P44",),
        edits=[Edit("expiry_time_ms", "time is None", "True")],
        tests={"unit": ["test_clock_that_is_minutes_fast_ends_no_lock_early"]},
    ),
    Mutant(
        name="M178",
        bug="An object's age counts from the date that a slow clock gave it.",
        promises=("P44",),
        edits=[Edit("age_start_ms", "time is None", "True")],
        tests={"unit": ["test_clock_that_ntp_corrects_after_the_start_expires_nothing_new"]},
    ),
    Mutant(
        name="M179",
        bug="A time at which the clock was wrong leads to a state.",
        promises=("P44",),
        edits=[Edit("is_state_unknown", "time is None", "True")],
        tests={"unit": ["test_history_after_a_fast_start_is_right_or_refused"]},
    ),
    Mutant(
        name="M180",
        bug="A jump of years is accepted by waiting.",
        promises=("P44",),
        edits=[Edit("_needed_ms", "_is_far_ahead(time, jump)", "False")],
        tests={"unit": ["test_jump_of_over_90_days_needs_ntp_or_the_operator"]},
    ),
    # Copies
    Mutant(
        name="M181",
        bug="An import copies into a bucket that has become more open than its source.",
        promises=("P45",),
        edits=[Edit("Review.find_obstacle", "options.allow_more_open", "True")],
        tests={"integration": [f"{_COPIES}[second-import-from-sos]"]},
    ),
    Mutant(
        name="M182",
        bug="A fork or a restore continues although a denied reader could read the copy.",
        promises=("P45",),
        edits=[Edit("find_denied_readers", "found[:_NAMED_MAX]", "[]")],
        tests={"integration": [f"{_COPIES}[fork]"]},
    ),
    Mutant(
        name="M183",
        bug="A copied part shares a blob that has lost its last reference.",
        promises=("P13", "P19"),  # The simulation reports the failed assertion in apply as P19.
        edits=[Edit("_may_take_extents", "is_referenced(view, extent)", "True")],
        tests={
            "unit": ["test_body_without_references_is_not_shared"],
            "sim": ["test_source_collected_before_the_commit_is_not_shared"],
        },
    ),
    # Blocks of history
    Mutant(
        name="M184",
        bug="A reader skips a block whose keys were deleted only after its later state.",
        promises=("P29",),
        edits=[Edit("_is_idle", "block.last_deletion <= last", "True")],
        tests={"property": [_HISTORY_BLOCKS]},
    ),
    Mutant(
        name="M185",
        bug="A block's summary does not count a deleted key that is written again.",
        promises=("P29",),
        edits=[Edit("ImageRecorder.writes", "created and change", "created and change < 0")],
        tests={"property": [_HISTORY_BLOCKS]},
    ),
    Mutant(
        name="M186",
        bug="During a rollback, a diff omits the keys that the rollback has already deleted.",
        promises=("P29",),
        edits=[Edit("diff", "bucket.switch.number", "last", uses="changed_keys")],
        tests={"property": [_HISTORY_BLOCKS]},
    ),
    # Reads that skip the writes to other keys
    Mutant(
        name="M187",
        bug="The filter of unapplied keys contains no key.",
        promises=("P8",),
        edits=[Edit("may_contain", "keys & bits == bits", "False")],
        tests={"sim": [_UNEQUAL_DISKS]},
    ),
    Mutant(
        name="M188",
        bug="The filter of an entry has only the last of its keys.",
        promises=("P8",),
        edits=[Edit("UnappliedKeys._keys_of", "keys |= filter_of(key)", "keys = filter_of(key)")],
        tests={"sim": ["test_read_waits_for_each_key_of_a_batch_delete"]},
    ),
    Mutant(
        name="M189",
        bug="The filter covers only the part of a backlog that the core has examined.",
        promises=("P8",),
        edits=[Edit("UnappliedKeys.through", "applied + len(entries) < index", "not entries")],
        tests={"sim": ["test_read_waits_for_its_key_at_the_end_of_a_long_backlog"]},
    ),
    Mutant(
        name="M190",
        bug="The filter keeps the keys of entries that another leader has replaced.",
        promises=("P8",),
        edits=[delete("UnappliedKeys._drop_outdated", "entries.clear()")],
        tests={"sim": [_REPLACED_ENTRIES]},
    ),
    Mutant(
        name="M191",
        bug="A gateway uses the filter of a log that ends before the leader's index.",
        promises=("P8",),
        edits=[Edit("_skippable_keys", "own.last_index >= leader.log_index", "True")],
        tests={"sim": ["test_read_waits_for_a_write_that_the_local_log_lacks"]},
    ),
    Mutant(
        name="M192",
        bug="A core takes any entries up to the read index for the committed ones.",
        promises=("P8",),
        edits=[Edit("RaftNode.logged_commit_index", "max(...)", "self._log.last_index")],
        tests={"sim": [_REPLACED_ENTRIES]},
    ),
    Mutant(
        name="M193",
        bug="A command without a footprint conflicts with no read.",
        promises=("P8",),
        edits=[Edit("UnappliedKeys._keys_of", "changed_keys(operation.command)", "ORIGINAL or ()")],
        tests={"sim": [_UNEQUAL_DISKS]},
    ),
    Mutant(
        name="M194",
        bug="The footprint of a move lacks its source.",
        promises=("P8",),
        edits=[Edit("_written_pairs", "written_keys(operation)", "(operation.key,)")],
        tests={"property": ["test_no_command_changes_an_answer_outside_its_footprint"]},
    ),
    Mutant(
        name="M195",
        bug="A read of a snapshot skips the writes to its bucket.",
        promises=("P8",),
        edits=[Edit("CatalogClient._may_skip_entries", "record.switch is None", "True")],
        tests={"sim": ["test_read_of_a_snapshot_waits_for_every_write"]},
    ),
    Mutant(
        name="M196",
        bug="A read skips entries although its bucket has object lock.",
        promises=("P8",),
        edits=[Edit("CatalogClient._may_skip_entries", "has_lock(record)", "False")],
        tests={"sim": ["test_read_in_a_bucket_with_object_lock_waits_for_every_write"]},
    ),
    Mutant(
        name="M197",
        bug="The retry of a GET skips entries, and so can miss a new replica.",
        promises=("P8",),
        edits=[Edit("ObjectReadHandlers._find", "not is_retry", "True")],
        tests={"sim": ["test_get_that_finds_no_replica_waits_before_it_reports_a_loss"]},
    ),
)

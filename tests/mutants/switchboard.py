"""The mutants: each one deliberate bug, by the text that it replaces, and the tests that must report it.

A mutant is caught when one of its tests fails by naming a promise (in the failure, or in its docstring) that the bug
breaks. ``test_switchboard.py`` fails when a text no longer stands in the code exactly once: then the code
has changed, and the mutant follows it.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True, kw_only=True)
class Edit:
    """In ``file``, ``find`` (there exactly once) becomes ``put``."""

    file: str
    find: str
    put: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Mutant:
    """``promises``: any of them, named by a failing test, is a catch. ``tests``: pytest ids; the folder is the layer."""

    name: str
    bug: str
    promises: tuple[str, ...]
    edits: tuple[Edit, ...]
    tests: tuple[str, ...]
    seconds_max: int = 180

    @property
    def layers(self) -> tuple[str, ...]:
        """Folders of tests that must catch it, in order of name."""
        return tuple(sorted({test.split("/")[1] for test in self.tests}))

    def tests_of(self, layer: str) -> list[str]:
        return [test for test in self.tests if test.split("/")[1] == layer]


def _mutant(
    name: str,
    bug: str,
    promises: str,
    file: str,
    find: str,
    put: str,
    *tests: str,
    more: tuple[Edit, ...] = (),
    seconds_max: int = 180,
) -> Mutant:
    return Mutant(
        name=name,
        bug=bug,
        promises=tuple(promises.split()),
        edits=(Edit(file=f"sos/{file}", find=find, put=put), *more),
        tests=tuple(f"tests/{test}" for test in tests),
        seconds_max=seconds_max,
    )


_SIM: Final = "sim/test_sim_raft.py::test_no_promise_is_broken_under_faults"
_FROM_OUTSIDE: Final = "prove/test_command.py::test_nodes_that_are_cut_off_tell_no_lie"
_NODES: Final = "sim/test_nodes.py::test_no_promise_is_broken_by_whole_nodes"
_SEEDS: Final = f"{_SIM}[map]"
_VOTER: Final = "crash/test_voter_states.py::test_nobody_is_elected_who_lacks_what_was_acknowledged"

MUTANTS: Final = (
    # --- quorums and durability -------------------------------------------------------------------
    _mutant(
        "M1",
        "the leader commits, and acknowledges, what only its own log holds",
        "P1 P10 P12",
        "raft/node.py",
        "        self._following.advance_commit()\n        core.library_tick()\n",
        "        self._following.advance_commit()\n        if core.is_leader():\n"
        "            core.advance_commit(log.last_index)\n        core.library_tick()\n",
        _SEEDS,
        _FROM_OUTSIDE,
        "crash/test_call_loops.py::test_nothing_is_lost_whichever_call_fails[put-1-power]",
        "integration/test_quorums.py::test_one_log_is_no_write",
        seconds_max=300,  # from outside it is seen by chance, after a minute or two
    ),
    _mutant(
        "M2",
        "the leader counts itself before its own journal is synced",
        "P12",
        "raft/journal.py",
        "        if raftCommitIndex >= self._store.stop:\n            self.sync()\n",
        "",
        _SEEDS,
        "unit/test_journal.py::test_commit_index_means_durable",
        "crash/test_call_loops.py::test_nothing_is_lost_whichever_call_fails[put-1-power]",
        "integration/test_disk_faults.py::test_a_leader_does_not_count_a_copy_that_its_disk_refuses",
        more=(
            Edit(
                file="sos/raft/applying.py",
                find="        self._log.sync()  # nothing is applied or answered before the own copy is durable\n",
                put="",
            ),
            Edit(
                file="sos/raft/node.py",
                find="        log.sync()  # the leader's own copy, while the followers write theirs\n",
                put="",
            ),
        ),
    ),
    _mutant(
        "M3",
        "one copy of three is a write quorum",
        "P12",
        "catalog/rules/blob.py",
        "return min(len(members) // 2 + 1, staying)",
        "return min(1, staying)",
        "unit/test_catalog_rules.py::test_holders_are_counted_among_the_voters_at_apply",
        _NODES,
        "integration/test_quorums.py::test_one_copy_is_no_write",
        "crash/test_call_loops.py::test_a_coordinator_loses_power_ahead_of_slow_replicas",
        more=(
            Edit(  # what gateways are told, and wait for
                file="sos/raft/members.py",
                find="        return max(1, min(self.majority, staying))\n",
                put="        return max(1, min(1, staying))\n",
            ),
        ),
    ),
    _mutant(
        "M4",
        "copies count when they are sent, not when they are durable",
        "P12",
        "blob/upload.py",
        "        return (\n            stored is not None\n",
        "        return lane.is_alive or (\n            stored is not None\n",
        "integration/test_blob_peer.py::test_late_holder_is_reported",
        _NODES,
        "crash/test_call_loops.py::test_a_coordinator_loses_power_ahead_of_slow_replicas",
    ),
    _mutant(
        "M5",
        "a blob's bytes are not synced",
        "P1 P12",
        "blob/sink.py",
        '            self._file.fsync()\n            hit("put.spool.synced")',
        '            hit("put.spool.synced")',
        "crash/test_blob_write.py::test_power_loss_after_commit",
        _NODES,
    ),
    _mutant(
        "M6",
        "a blob's name is not synced",
        "P1 P12",
        "blob/sink.py",
        "with disk.syncing_directory(blob_directory(directory, self._blob_id)):",
        "if True:",
        "crash/test_blob_write.py::test_power_loss_after_commit",
        _NODES,
    ),
    _mutant(
        "M7",
        "the journal is not synced",
        "P1 P10 P12",
        "raft/journal_store.py",
        "        segment.file.fdatasync()\n",
        "",
        "crash/test_journal.py::test_every_crash_state_recovers",
        _SEEDS,
    ),
    _mutant(
        "M8",
        "the name of a new journal segment is not synced",
        "P1 P10 P12",
        "raft/journal_store.py",
        "        self._disk.fsync_directory(self._directory)\n        return file\n",
        "        return file\n",
        "crash/test_journal.py::test_every_crash_state_recovers",
        _SEEDS,
    ),
    _mutant(
        "M9",
        "the vote is not synced",
        "P1 P9",
        "raft/vote.py",
        "            file.truncate(len(data))\n            file.fsync()\n",
        "            file.truncate(len(data))\n",
        "crash/test_journal.py::test_every_crash_state_recovers",
        _SEEDS,
    ),
    _mutant(
        "M10",
        "the log is compacted past what the catalog holds durably",
        "P1 P22",
        "catalog/store.py",
        "        self._durable_index = self._state.index\n        self._state = batch.state\n",
        "        self._state = batch.state\n        self._durable_index = self._state.index\n",
        "crash/test_catalog_states.py::test_every_crash_state_is_readable_and_whole",
        "sim/test_directed.py::test_power_goes_right_after_the_log_was_compacted",
    ),
    # --- reads ------------------------------------------------------------------------------------
    _mutant(
        "M11",
        "a GET is answered from the local view without a barrier",
        "P8 P15",
        "service/access.py",
        "        passing = self.link.barrier()\n"
        '        barrier = await (passing if admission is None else self._watched("read", passing))\n',
        '        barrier = __import__("sos.link").link.Barrier(generation=0, index=0)\n',
        "integration/test_refusals.py::test_without_a_majority_every_request_is_answered_in_time",
        _NODES,
        _FROM_OUTSIDE,
    ),
    _mutant(
        "M12",
        "a LIST is answered from the local view without a barrier",
        "P2 P6 P8 P15",
        "service/buckets.py",
        "                ends_inside=ends_inside,\n            )\n\n        return await self._access.read(query)",
        "                ends_inside=ends_inside,\n            )\n\n        return self._access.peek(query)",
        "integration/test_refusals.py::test_without_a_majority_every_request_is_answered_in_time",
        _NODES,
    ),
    _mutant(
        "M13",
        "a gateway reads before its view reached the barrier's index",
        "P2 P6 P8",
        "catalog/reader.py",
        "if self._generation >= generation and view.applied_index >= index:",
        "if self._generation >= generation:",
        "unit/test_catalog_store.py::test_a_reader_never_answers_from_less",
        _NODES,
        "integration/test_quorums.py::test_a_follower_shows_at_once_what_the_leader_acknowledged",
        more=(
            Edit(  # else the core has applied it before it answers
                file="sos/core/barriers.py",
                find="            if index is None or index <= self._raft.applied_index:\n",
                put="            if index is None or index >= 0:\n",
            ),
        ),
    ),
    _mutant(
        "M14",
        "a barrier passes although nobody stood by the term after the question",
        "P8 P15",
        "raft/reads.py",
        "return current and count * 2 > len(voters)",
        "return current and count > 0",
        "unit/test_raft_rules.py::test_a_round_needs_a_majority_after_it_began",
        _SEEDS,
        "integration/test_quorums.py::test_a_leader_that_has_just_heard_its_majority_asks_again",
    ),
    _mutant(
        "M15",
        "a leader answers reads for a second after it last heard of a majority",
        "P8 P15",
        "raft/barriers.py",
        "            if seq is not None:\n                for peer in self._membership.connected_voters():\n",
        "            if seq is not None:\n"
        "                for peer in self._membership.voters - {self._membership.self_id}:\n"
        "                    if core.heard_s_ago(peer) < 1.0:\n"
        "                        rounds.answered(peer, seq, term)\n"
        "                for peer in self._membership.connected_voters():\n",
        _SEEDS,
        "integration/test_quorums.py::test_a_leader_that_has_just_heard_its_majority_asks_again",
    ),
    # --- errors of the disk -----------------------------------------------------------------------
    _mutant(
        "M16",
        "a failed sync is tried again",
        "P19",
        "disk.py",
        "            os.fdatasync(self._fd)\n        except OSError as error:\n"
        "            raise sync_failed(self._path, error) from error\n",
        "            os.fdatasync(self._fd)\n        except OSError:\n"
        "            os.fdatasync(self._fd)\n",
        "integration/test_disk_faults.py::test_a_failed_sync_ends_the_node_with_its_own_exit_code",
        "sim/test_raft_behaviour.py::test_an_error_of_the_disk_stops_the_process",
        more=(  # also above the disk, which a simulation replaces
            Edit(
                file="sos/raft/journal_store.py",
                find="        segment.file.fdatasync()\n        self._count_written(",
                put="        try:\n            segment.file.fdatasync()\n        except FatalStop:\n"
                "            segment.file.fdatasync()\n        self._count_written(",
            ),
        ),
    ),
    _mutant(
        "M17",
        "the journal goes on after a failed write",
        "P19",
        "raft/journal_store.py",
        "        except OSError as error:\n"
        '            raise stopped(self._directory, "write", error) from error\n        finally:\n',
        "        except (OSError, FatalStop):\n            done = len(pending)\n        finally:\n",
        "unit/test_journal.py::test_an_io_error_stops_for_good",
        "sim/test_raft_behaviour.py::test_an_error_of_the_disk_stops_the_process",
        "integration/test_disk_faults.py::test_a_failed_sync_ends_the_node_with_its_own_exit_code[journal]",
    ),
    # --- elections and logs -----------------------------------------------------------------------
    _mutant(
        "M18",
        "a wiped node is the member that it was, and votes",
        "P9 P16",
        "raft/identity.py",
        "            incarnation=ids.random_bytes(INCARNATION_BYTES).hex(),\n            boot=0,\n"
        "            epoch=0,\n            formation=Empty(),\n",
        "            incarnation=(name.encode() * INCARNATION_BYTES)[:INCARNATION_BYTES].hex(),\n"
        "            boot=0,\n            epoch=0,\n            formation=Empty(),\n",
        "sim/test_lost_disks.py",
        "crash/test_call_loops.py::test_a_wiped_node_that_loses_power_in_its_start_elects_nobody",
    ),
    _mutant(
        "M19",
        "a torn vote is read as term 0, nobody",
        "P9",
        "raft/vote.py",
        '            raise damaged(directory, "vote file")\n',
        "            vote = Vote(term=0, voted_for=None)\n",
        "unit/test_journal.py::test_a_rotten_vote_of_a_log_without_terms_is_refused",
        "sim/test_raft_behaviour.py::test_a_voter_whose_vote_is_torn_makes_no_second_leader",
        "crash/test_voter_states.py::test_a_vote_that_a_lying_disk_tore_is_not_given_again",
    ),
    _mutant(
        "M20",
        "a vote is given without comparing the logs",
        "P1 P10",
        "raft/candidacy.py",
        "message.term, (message.last_term, message.last_index))\n",
        "message.term, (1 << 60, message.last_index))\n",
        _SEEDS,
        f"{_VOTER}[more]",
        more=(
            Edit(
                file="sos/raft/elections.py",
                find="    if candidate_log < own_log:\n        return False\n",
                put="",
            ),
        ),
    ),
    _mutant(
        "M21",
        "a late append cuts a log that matches it",
        "P1 P10",
        "raft/sanitize.py",
        "    while skip < count and prev",
        "    while count < 0 and prev",
        "unit/test_raft_rules.py::test_only_the_first_difference_cuts",
        _SEEDS,
        f"{_VOTER}[late-append]",
    ),
    _mutant(
        "M22",
        "the order of frames within a connection is not checked",
        "P9 P10",
        "raft/frames.py",
        "        if counter != self._counter:\n",
        "        if counter < 0:\n",
        "hostile/test_node_port.py::test_an_authenticated_node_that_lies_loses_its_connection",
        "sim/test_directed.py::test_frames_that_the_network_repeats_end_their_connection",
    ),
    _mutant(
        "M23",
        "a journal record's checksum is not looked at",
        "P1 P7 P10 P11",
        "raft/journal_format.py",
        "    if crc32(data[offset + _RECORD_HEAD.size : start + payload_bytes], seed) != crc:\n"
        "        return None\n    return RecordHead",
        "    return RecordHead",
        "unit/test_journal.py",
        "sim/test_directed.py::test_a_rotten_entry_that_still_parses_makes_a_new_member",
        "integration/test_returning.py::test_a_damaged_part_is_put_aside_and_healed[journal]",
    ),
    _mutant(
        "M24",
        "a catalog record's checksum is not looked at",
        "P7 P11",
        "catalog/records.py",
        "        raise bad_row(row_key, value)\n    try:\n",
        "        pass\n    try:\n",
        "unit/test_catalog_store.py::test_a_damaged_record_is_never_returned",
        "sim/test_directed.py::test_a_rotten_row_that_still_parses_is_not_believed",
        "integration/test_damage.py::test_damaged_rows_are_answered_from_another_member_and_that_node_alone_stops",
    ),
    _mutant(
        "M25",
        "a blob's block checksums are not looked at",
        "P7",
        "blob/reading.py",
        "        check_block(data, self._table, index, self._blob_id)\n",
        "",
        "unit/test_blob_files.py::test_flipped_bits_in_the_body",
        "sim/test_directed.py::test_a_range_over_a_rotten_second_block_has_the_right_bytes",
        "integration/test_damage.py::test_a_damaged_replica_is_answered_from_another_and_made_again[middle block]",
    ),
    # --- snapshots and apply ----------------------------------------------------------------------
    _mutant(
        "M26",
        "a copy of the catalog is installed without a sync",
        "P1 P22",
        "catalog/store.py",
        "            sync_path(path / DATA_FILE)\n            if boundary:",
        "            if boundary:",
        "crash/test_catalog_states.py::test_a_copy_is_durable_before_it_is_the_current_one",
        "sim/test_directed.py::test_power_goes_right_after_a_copy_of_the_catalog_was_installed",
        more=(  # nor by the gateway that fetched it
            Edit(
                file="sos/service/snapshots.py",
                find="            await to_its_end(asyncio.to_thread(os.fsync, descriptor))\n",
                put="",
            ),
        ),
    ),
    _mutant(
        "M27",
        "a copy is installed over a longer log that matches it",
        "P1",
        "raft/snapshot.py",
        "    if holds(log, point.index, point.term):\n"
        "        return InstallDecision.RAISE_COMMIT\n",
        "",
        "unit/test_raft_rules.py::test_a_matching_log_is_kept",
        "sim/test_raft_behaviour.py::test_a_late_copy_leaves_what_was_acknowledged_after_it",
        f"{_VOTER}[late-copy]",
    ),
    _mutant(
        "M28",
        "the applied index is written in a transaction of its own",
        "P22",
        "catalog/writer.py",
        "        self._put(keys.STATE_KEY, seal(keys.STATE_KEY, records.encode_state(state)))\n",
        "        self.late = seal(keys.STATE_KEY, records.encode_state(state))\n"
        "        if state.index == 1:  # a catalog is made with it\n"
        "            self._put(keys.STATE_KEY, self.late)\n",
        "crash/test_catalog_states.py",
        "sim/test_directed.py::test_power_goes_right_after_the_log_was_compacted",
        more=(
            Edit(
                file="sos/catalog/store.py",
                find="            batch.commit()\n            self._batch = None\n",
                put="            batch.commit()\n            self._batch = None\n"
                "            with begin(self._environment, write=True) as transaction:\n"
                '                transaction.put(__import__("sos.catalog.keys").catalog.keys.STATE_KEY, batch.late)\n',
            ),
        ),
    ),
    # --- blobs in use -----------------------------------------------------------------------------
    _mutant(
        "M29",
        "the sweep takes what is old, whatever the floor says",
        "P13",
        "service/upkeep.py",
        "            below = [blob for blob in page if blob[:_INDEX_BYTES] < limit]\n",
        "            below = list(page)\n",
        "unit/test_service_upkeep.py::test_the_sweep_takes_unnamed_blobs_below_the_floor_alone",
        "sim/test_nodes.py::test_the_sweep_leaves_what_may_be_named_yet",
        "integration/test_quorums.py::test_the_sweep_takes_neither_the_named_nor_the_young",
    ),
    _mutant(
        "M30",
        "the sweep takes what the catalog still names",
        "P13",
        "service/upkeep.py",
        "    return [blob for blob in blobs if view.blob_file(blob) is None]\n",
        "    return blobs\n",
        "unit/test_service_upkeep.py::test_the_sweep_takes_unnamed_blobs_below_the_floor_alone",
        _NODES,
        "integration/test_quorums.py::test_the_sweep_takes_neither_the_named_nor_the_young",
    ),
    # --- conditions and request ids ---------------------------------------------------------------
    _mutant(
        "M31",
        "the newer Last-Modified wins, not the later entry",
        "P2 P8",
        "catalog/rules/current.py",
        "        current = self.current(key)\n        versioning = self._bucket.versioning\n",
        "        current = self.current(key)\n"
        "        if current is not None and current.modified_ms > record.modified_ms:\n"
        "            return current\n"
        "        versioning = self._bucket.versioning\n",
        "unit/test_catalog_rules.py::test_the_later_entry_wins_whatever_the_clocks_say",
        "sim/test_directed.py::test_the_later_put_wins_after_the_clocks_went_back",
        "integration/test_clocks.py::test_a_jump_of_one_wall_clock_changes_nothing_but_its_window_of_signatures",
    ),
    _mutant(
        "M32",
        "a condition is judged before the log, not in apply",
        "P2",
        "catalog/rules/object.py",
        "        or write_refusal(command.condition, current)\n"
        "        or lock_refusal(bucket, command.lock, command.modified_ms)\n"
        "    )\n    if refusal is not None:\n        return Decision(refusal)\n    body =",
        "        or lock_refusal(bucket, command.lock, command.modified_ms)\n"
        "    )\n    if refusal is not None:\n        return Decision(refusal)\n    body =",
        "unit/test_catalog_rules.py::test_of_two_that_create_a_key_the_later_entry_is_refused",
        _NODES,
        _FROM_OUTSIDE,
    ),
    _mutant(
        "M33",
        "request ids are not remembered",
        "P4",
        "catalog/batch.py",
        "            encoded = self.stored_result(request_id)\n",
        "            encoded = None\n            self._take(keys.request_key(request_id))\n",
        "unit/test_catalog_store.py::test_a_resend_gets_the_first_answer_and_changes_nothing",
        _NODES,
    ),
    _mutant(
        "M34",
        "request ids are forgotten with a snapshot",
        "P4",
        "catalog/store.py",
        "        self._generation = generation\n        self._growth",
        "        self._generation = generation\n"
        "        with begin(self._environment, write=True) as transaction:\n"
        "            cursor = transaction.cursor()\n"
        "            while cursor.set_range(b'P') and cursor.key().startswith(b'P'):\n"
        "                cursor.delete()\n"
        "        self._growth",
        "unit/test_catalog_store.py::test_a_snapshot_is_the_catalog_and_becomes_a_new_generation",
        "sim/test_directed.py::test_a_request_that_comes_again_after_a_copy_of_the_catalog_changes_nothing",
    ),
    _mutant(
        "M35",
        "503 is answered although the proposal has left",
        "P2 P3 P6",  # whoever sees such a write later sees what no order explains
        "link/waiting.py",
        "            is_definite = not operation.was_unknown and not operation.is_flying\n",
        "            is_definite = True\n",
        "integration/test_link.py",
        "sim/test_directed.py::test_a_write_whose_answer_is_lost_is_not_called_refused",
    ),
    _mutant(
        "M36",
        "apply reads the clock",
        "P11",
        "catalog/rules/object.py",
        "        modified_ms=command.modified_ms,\n        checksum=command.checksum,\n",
        '        modified_ms=__import__("time").time_ns(),\n        checksum=command.checksum,\n',
        "unit/test_catalog_rules.py::test_equal_state_and_command_give_equal_writes",
        _NODES,
    ),
    _mutant(
        "M37",
        "apply iterates a set",
        "P11",
        "catalog/rules/blob.py",
        "    missing = [member.node for member in members if member.node not in held]\n",
        "    missing = {member.node for member in members if member.node not in held}\n",
        "unit/test_catalog_rules.py::test_every_process_makes_the_same_catalog",
        "sim/test_nodes.py::test_members_that_miss_a_blob_are_noted_in_one_order",
    ),
    _mutant(
        "M38",
        "a second change of members begins before the first is committed",
        "P9 P10",
        "raft/members.py",
        "    if not last_list_committed:\n        return ChangeRefusal.LAST_LIST_NOT_COMMITTED\n",
        "",
        "unit/test_raft_rules.py::test_a_list_waits_for_the_one_before",
        "sim/test_switches.py::test_a_directed_schedule_needs_its_hook[lists_unguarded]",
    ),
    # --- signatures -------------------------------------------------------------------------------
    _mutant(
        "M39",
        "a signature is compared by its beginning",
        "P20",
        "s3/sigv4.py",
        "        if hmac.compare_digest(signing_key.sign(to_sign).encode(), provided):\n",
        "        if signing_key.sign(to_sign).encode().startswith(provided):\n",
        "hostile/test_auth_matrix.py",
    ),
    _mutant(
        "M40",
        "x-amz-* headers need not be signed",
        "P20",
        "s3/sigv4.py",
        '    loose = [name for name in unsigned if name.startswith("x-amz-")]\n',
        "    loose: list[str] = [name for name in unsigned if not name]\n",
        "unit/test_s3_sigv4.py::test_unsigned_amz_headers_are_refused",
        "hostile/test_auth_matrix.py",
    ),
    _mutant(
        "M41",
        "the signature of a trailer is not looked at",
        "P20",
        "s3/chunked.py",
        '            self._continue_chain(signed, "TRAILER", signature)\n',
        "            assert signed\n",
        "unit/test_s3_chunked.py",
        "hostile/test_auth_matrix.py",
    ),
    _mutant(
        "M42",
        "one route passes by the gate",
        "P20",
        "s3/gate.py",
        "        if isinstance(claim, Anonymous):\n",
        "        if isinstance(claim, Anonymous) and head.method == 'DELETE' and self._records:\n"
        "            record = next(iter(self._records.values()))\n"
        "            return as_anonymous(head)._replace(access_key=record.access_key), record\n"
        "        if isinstance(claim, Anonymous):\n",
        "hostile/test_auth_matrix.py",
    ),
    # --- the wire ---------------------------------------------------------------------------------
    _mutant(
        "M43",
        "compressed bodies are inflated",
        "P7",
        "s3/body.py",
        '        data = b"".join(pieces)\n        self._running.update(data)\n',
        '        data = b"".join(pieces)\n        self._running.update(data)\n'
        '        if data[:2] == b"\\x1f\\x8b":\n            data = __import__("gzip").decompress(data)\n',
        "hostile/test_s3_raw.py::test_compressed_bodies_are_stored_as_sent",
        "unit/test_s3_connection.py::test_a_compressed_body_stays_as_it_is",
    ),
    _mutant(
        "M44",
        "the key is percent-decoded twice",
        "P7",
        "s3/head.py",
        "            return unquote_to_bytes(text).decode()\n",
        "            return unquote_to_bytes(unquote_to_bytes(text)).decode()\n",
        "unit/test_s3_target.py::test_path_style",
        "hostile/test_s3_raw.py::test_keys_that_look_like_paths_or_escapes_are_keys_of_their_own",
    ),
    _mutant(
        "M45",
        "there is no deadline for the headers",
        "P18",
        "s3/connection.py",
        "                self.deadline = self.loop.time() + HEADERS_S_MAX\n",
        "                self.deadline = self.loop.time() + 1e9\n",
        "hostile/test_crowd.py::test_a_slow_crowd_hinders_nobody_and_goes",
        "unit/test_s3_connection.py::test_a_head_has_its_time_from_the_first_byte",
        more=(  # for heads that began before anybody waited for them
            Edit(
                file="sos/s3/connection.py",
                find="wait_s = HEADERS_S_MAX if self._head_started",
                put="wait_s = 1e9 if self._head_started",
            ),
        ),
    ),
    _mutant(
        "M46",
        "the node port reads pickles",
        "P20",
        "raft/messages.py",
        "    if frame[:1] == APP_BYTE:\n",
        "    if frame[:1] == b'\\x80':\n        import pickle\n\n        pickle.loads(frame)\n"
        "    if frame[:1] == APP_BYTE:\n",
        "hostile/test_node_port.py::test_a_pickle_runs_nowhere",
        "unit/test_raft_engine.py::test_nothing_of_ours_unpickles",
    ),
    _mutant(
        "M47",
        "a frame may have any length",
        "P18",
        "raft/frames.py",
        "        if not _OVERHEAD_BYTES <= length <= FRAME_BYTES_MAX:\n",
        "        if length < _OVERHEAD_BYTES:\n",
        "hostile/test_node_port.py",
        "unit/test_handshake.py::test_a_frame_beyond_the_cap_is_refused_before_it_is_allocated",
    ),
    # --- listings, uploads, copies ----------------------------------------------------------------
    _mutant(
        "M48",
        "a page begins with the last key of the one before",
        "P6",
        "catalog/pages.py",
        '    return after + b"\\x00"\n',
        "    return after\n",
        "property/test_catalog_keys.py",
        "sim/test_directed.py::test_folders_are_listed_once_while_leaders_die",
    ),
    _mutant(
        "M49",
        "the walk goes on within the common prefix it has told of",
        "P6",
        "catalog/pages.py",
        "                target = successor(last)\n",
        '                target = last + b"\\x00"\n',
        "property/test_catalog_keys.py",
        "sim/test_directed.py::test_folders_are_listed_once_while_leaders_die",
    ),
    _mutant(
        "M50",
        "a page is read in two transactions",
        "P6",
        "service/buckets.py",
        "                ends_inside=ends_inside,\n            )\n\n        return await self._access.read(query)",
        "                ends_inside=ends_inside,\n            )\n\n"
        "        whole, limit = limit, limit // 2\n"
        "        one = await self._access.read(query)\n"
        "        if isinstance(one, Rejection) or not one.truncated or one.last is None:\n"
        "            return one\n"
        "        after, limit = one.last, whole - limit\n"
        "        two = await self._access.read(query)\n"
        "        if isinstance(two, Rejection):\n"
        "            return two\n"
        "        return type(one)(\n"
        "            objects=[*one.objects, *two.objects],\n"
        "            common_prefixes=[*one.common_prefixes, *two.common_prefixes],\n"
        "            last=two.last or one.last,\n"
        "            truncated=two.truncated,\n"
        "        )",
        "unit/test_service_access.py::test_a_page_is_of_one_moment",
        _NODES,
    ),
    _mutant(
        "M51",
        "an object's parts are in order of arrival",
        "P5",
        "catalog/rules/upload.py",
        "    chosen = [parts[part.number] for part in listed]\n",
        "    chosen = sorted((parts[part.number] for part in listed), key=lambda part: part.modified_ms)\n",
        "unit/test_catalog_uploads.py",
        _NODES,
    ),
    _mutant(
        "M52",
        "parts that the object does not use stay",
        "P14",
        "catalog/rules/upload.py",
        "        if number not in listed:\n            change.references.release(part.blob)\n",
        "        if number not in parts:\n            change.references.release(part.blob)\n",
        "unit/test_catalog_uploads.py",
        "sim/test_directed.py::test_no_part_outlives_its_object",
    ),
    _mutant(
        "M53",
        "a copy takes the source that was read before, whatever the log says since",
        "P2",
        "catalog/rules/object.py",
        "    if command.expect_commit_index not in (None, source.commit_index):\n"
        "        return Rejection.SOURCE_CHANGED\n    return bucket, source\n",
        "    return bucket, source\n",
        "unit/test_catalog_rules.py::test_a_copy_of_bytes_read_before_needs_the_same_source_version",
        "sim/test_directed.py::test_a_copy_that_a_put_overtakes_has_the_new_bytes",
    ),
    # --- leftovers --------------------------------------------------------------------------------
    _mutant(
        "M54",
        "the slots of dead readers are never freed",
        "P18",
        "catalog/store.py",
        "        return self._environment.reader_check()\n",
        "        return 0\n",
        "unit/test_catalog_store.py::test_the_slot_of_a_killed_reader_is_freed",
        "integration/test_gateway_faults.py::test_a_gateway_that_never_ends_its_read_pins_no_pages[killed]",
    ),
    _mutant(
        "M55",
        "a range checks only the first block it reads",
        "P7",
        "blob/reading.py",
        "        check_block(data, self._table, index, self._blob_id)\n",
        "        if index == 0:\n            check_block(data, self._table, index, self._blob_id)\n",
        "unit/test_blob_files.py::test_flipped_bits_in_the_body",
        "sim/test_directed.py::test_a_range_over_a_rotten_second_block_has_the_right_bytes",
        "integration/test_damage.py::test_a_damaged_replica_is_answered_from_another_and_made_again[middle block]",
    ),
)

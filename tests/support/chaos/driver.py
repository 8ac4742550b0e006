"""Runs real nodes under a mixed load, injects faults singly or in pairs, and checks the history.

The phases are: start, load, faults, recovery, checks on the idle cluster, restart, and the same
checks again. Every fault counts its hits. A run fails if a kind of fault never took effect or if
nothing was checked.
"""

import asyncio
import hashlib
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import quote

from sos.shared.redundancy import Scheme
from tests.support.chaos import final_checks, replication, verdict
from tests.support.chaos.availability import WriteProbe
from tests.support.chaos.cluster import CREDENTIALS, ChaosCluster, FaultRecord, NotFired
from tests.support.chaos.erasure import LargeObjects
from tests.support.chaos.load import MixedLoad, Recorder, position_of
from tests.support.chaos.multi_key_clients import MultiKeyClients
from tests.support.chaos.nemeses import NEMESES, Nemesis
from tests.support.chaos.proof import BackgroundProve, make_proof_bucket
from tests.support.chaos.quorum_watch import QuorumWatch
from tests.support.checkers.history import Kind, Op, groups, write_history
from tests.support.cluster.nodes import TestNode
from tests.support.cluster.objects import metric
from tests.support.faults.capabilities import missing
from tests.support.faults.cpu_quota import CpuQuota
from tests.support.faults.plan import Fault, pairs, singles
from tests.support.progress import Progress
from tests.support.s3.load_client import Connection, ConnectionLost

BUCKET: Final = "chaos"
# The liveness bounds are not benchmarks. They allow four times the time that SOS should need,
# because the load, the checkers and the nodes share one machine.
_TIMEOUT_FACTOR: Final = 4
WRITE_GAP_S_MAX: Final = _TIMEOUT_FACTOR * 4.0
_LIGHT_PAUSE_S: Final = 0.8  # between two requests of a client
_IN_SYNC_S: Final = 90.0
_FAULT_FREE_S: Final = 2.0  # fault-free load before and after the faults


@dataclass(kw_only=True)
class ChaosReport:
    """The events and findings of a run. ``problems`` is empty if every promise held."""

    seed: int
    nodes: int
    seconds: float
    injected_faults: list[FaultRecord] = field(default_factory=list)
    skipped: dict[str, str] = field(default_factory=dict)  # kind -> reason
    fallbacks: list[str] = field(default_factory=list)
    outcomes: Counter[str] = field(default_factory=Counter)
    operations_checked: int = 0
    groups: int = 0
    positions: int = 0
    keys_read_back: int = 0
    slow_flushes: int = 0
    walks: int = 0  # completed paginated listings
    quorum_reads: int = 0  # a lower bound, because a restart resets a gateway's count
    proved: int = 0  # operations of `sos prove`, which also checks multipart uploads
    extensions: dict[str, int] = field(default_factory=dict)  # its checks of each extension
    reductions: dict[str, int] = field(default_factory=dict)  # checked against the write quorum
    large_objects: Counter[str] = field(default_factory=Counter)  # requests, with erasure coding
    gaps_s: dict[str, list[float]] = field(default_factory=dict)
    recoveries_s: dict[str, list[float]] = field(default_factory=dict)
    writes_s: list[float] = field(default_factory=list)  # durations of the probe's writes
    phases_s: dict[str, float] = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)

    @property
    def faults(self) -> Counter[str]:
        """How often each kind of fault took effect."""
        return Counter(record.fault.kind for record in self.injected_faults if record.hits)

    @property
    def scenarios(self) -> set[int]:
        """The numbers of the scenarios that the run covered."""
        effective = [record for record in self.injected_faults if record.hits]
        return {n for s in effective for n in (*NEMESES[s.fault.kind].scenarios, *s.scenarios)}

    def figures(self) -> dict[str, object]:
        """Return the figures that ``--json`` writes."""
        gaps = self.gaps_s.get("kill-leader", [])
        return {
            "seed": self.seed,
            "nodes": self.nodes,
            "minutes": round(self.seconds / 60, 1),
            "faults": sum(self.faults.values()),
            "kinds": len(self.faults),
            "operations": self.operations_checked + self.proved,
            "extensions": self.extensions,
            "reductions": self.reductions,
            "large_objects": self.large_objects,
            "leader_kills": self.faults["kill-leader"],
            "write_median_s": _percentile(self.writes_s, 0.5) if self.writes_s else None,
            "write_gap_s": {
                f"p{p}": round(_percentile(gaps, p / 100), 2) for p in (50, 99, 100) if gaps
            },
            "skipped": sorted(self.skipped),
            "problems": len(self.problems),
        }

    def lines(self) -> list[str]:
        """Return the text report. Its last line counts faults, fallbacks and skipped kinds."""
        found = [
            f"operations {dict(self.outcomes)}; "
            f"{self.operations_checked} checked in {self.groups} groups, "
            f"{self.positions} with a log position; "
            f"{self.keys_read_back} keys read through every node, twice; "
            f"{self.walks} paginated listings; "
            f"at least {self.quorum_reads} quorum reads; "
            f"{self.proved} more checked by `sos prove`, with extensions {self.extensions}"
        ]
        if self.slow_flushes:
            found.append(f"flushes of modelled hard disks: {self.slow_flushes}")
        if self.reductions:
            found.append(f"replicas given up, checked against the write quorum: {self.reductions}")
        if self.large_objects:
            found.append(f"objects for erasure coding: {dict(self.large_objects)}")
        for what, measured in (
            ("write latency", {"probe": self.writes_s} if self.writes_s else {}),
            ("write gap", self.gaps_s),
            ("writes resumed after", self.recoveries_s),
        ):
            found += [
                f"{what}, {kind}: n {len(times)}, p50 {_percentile(times, 0.5):.2f}, "
                f"p99 {_percentile(times, 0.99):.2f}, max {max(times):.2f} s"
                for kind, times in sorted(measured.items())
            ]
        took = ", ".join(f"{phase} {seconds:.0f} s" for phase, seconds in self.phases_s.items())
        found.append(f"took: {took}")
        found += [f"skipped {kind}: {why}" for kind, why in self.skipped.items()]
        found += [f"fallback: {text}" for text in self.fallbacks]
        kinds = ", ".join(f"{name} {count}" for name, count in sorted(self.faults.items()))
        found.append(
            f"{sum(self.faults.values())} faults of {len(self.faults)} kinds, "
            f"{len(self.scenarios)} scenarios ran ({kinds}); "
            f"{len(self.fallbacks)} fell back, {len(self.skipped)} kinds skipped, "
            f"{len(self.problems)} problems"
        )
        return found


def _percentile(values: Sequence[float], share: float) -> float:
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(share * len(ordered)))]


def _all(
    check: Callable[[Sequence[TestNode]], Iterator[str]], nodes: Sequence[TestNode]
) -> list[str]:
    return list(check(nodes))


class ChaosRun:
    """Injects faults of ``kinds`` into ``nodes`` nodes for ``seconds``.

    The run continues past that time until each kind has taken effect at least once.
    """

    def __init__(
        self,
        directory: Path,
        *,
        nodes: int,
        seconds: float,
        kinds: Sequence[str],
        seed: int,
        clients: int = 12,
        in_pairs: bool = False,
        syncs_ignored: bool = False,
        tidy: bool = False,
        swaps: bool = False,
        every_s: float = 0.0,
        brief: bool = False,
        encrypts: bool = False,
        replicas: int | None = None,
        zones: int = 0,
        disks: int = 0,
        is_light: bool = False,
        erasure: Scheme | None = None,
        encodes_on_arrival: bool = False,
        quota: CpuQuota | None = None,
        flush_s: float | None = None,
    ) -> None:
        self._is_light = is_light
        self._directory = directory
        self._seconds = seconds
        self._clients = clients
        self._in_pairs = in_pairs
        self._tidy = tidy
        self._swaps = swaps
        self._every_s = every_s
        self._brief = brief
        self._is_control = syncs_ignored
        self._marked_s = time.monotonic()
        self._seed = seed
        self._bed = ChaosCluster(
            directory, count=nodes, seed=seed, syncs_ignored=syncs_ignored, encrypts=encrypts,
            replicas=replicas, zones=zones, disks=disks, erasure=erasure, quota=quota,
            encodes_on_arrival=encodes_on_arrival, flush_s=flush_s,
        )  # fmt: skip
        self._report = ChaosReport(
            seed=seed, nodes=nodes, seconds=seconds, problems=self._bed.problems
        )
        self._large = LargeObjects(self._bed, seed, self._report.large_objects)
        self._nemeses = [n for n in map(NEMESES.__getitem__, kinds) if self._is_supported(n, nodes)]

    def _is_supported(self, nemesis: Nemesis, nodes: int) -> bool:
        reasons = [f"{need} is missing: {why}" for need in nemesis.needs if (why := missing(need))]
        if nodes < nemesis.nodes_min:
            reasons.append(f"needs {nemesis.nodes_min} nodes")
        if nemesis.needs_replicas and self._bed.replicas is None:
            reasons.append("needs --replicas")
        if nemesis.needs_disks and not self._bed.has_blob_disks:
            reasons.append("needs --disks")
        scheme = self._bed.erasure
        if nemesis.needs_erasure and scheme is None:
            reasons.append("needs --erasure")
        if nemesis.needs_spare_node and scheme and scheme.total >= nodes:
            reasons.append("needs more nodes than fragments")
        if reasons:
            self._report.skipped[nemesis.kind.name] = "; ".join(reasons)
        return not reasons

    def run(self) -> ChaosReport:
        """Set up the cluster, run all phases, and tear the cluster down."""
        bed = self._bed
        try:
            bed.make()
            self._report.fallbacks = bed.fallbacks
            with bed.entered():
                asyncio.run(self._run_and_stop())
            if bed.flush_s is not None:
                self._report.slow_flushes = bed.slow_flushes()
                if not self._report.slow_flushes:
                    self._report.problems.append("fault: --slow-disks never took effect")
        finally:
            bed.remove()
        return self._report

    async def _run_and_stop(self) -> None:
        try:
            await self._run()
        finally:
            await self._bed.stop_links()

    async def _run(self) -> None:
        bed = self._bed
        with bed.cluster:
            await bed.start()
            await self._make_bucket()
            quorums = QuorumWatch(bed)
            if bed.replicas is not None:
                await replication.prepare(bed, BUCKET)
                self._report.reductions = quorums.checked
            if bed.erasure:
                await self._large.prepare()
            has_proof = not (self._is_control or self._swaps)
            if has_proof:
                await asyncio.to_thread(make_proof_bucket, bed.nodes[0])
            await bed.settle()
            self._mark("start")
            endpoints = {node.name: (node.host, node.s3_port) for node in bed.nodes}
            pause_s = _LIGHT_PAUSE_S if self._is_light else 0.0
            load = MixedLoad(
                endpoints, CREDENTIALS, bucket=BUCKET, clients=self._clients, seed=self._seed,
                tidy=self._tidy, swaps=self._swaps, pause_s=pause_s,
            )  # fmt: skip
            multi_key = MultiKeyClients(
                endpoints, CREDENTIALS, bucket=BUCKET, recorder=load.recorder, seed=self._seed,
                pause_s=pause_s,
            )  # fmt: skip
            probe = self._probe = WriteProbe(bed.nodes, CREDENTIALS, bucket=BUCKET, pause_s=pause_s)
            proof = None
            if has_proof:
                proof = BackgroundProve(bed.nodes, CREDENTIALS, is_light=self._is_light)
            load.start()
            multi_key.start()
            probe.start()
            watches = [asyncio.create_task(bed.watch())]
            if bed.replicas is not None:
                watches.append(asyncio.create_task(quorums.run()))
            if bed.erasure:
                watches.append(asyncio.create_task(self._large.run()))
            is_whole = False
            try:
                await asyncio.sleep(_FAULT_FREE_S)
                await self._inject_faults()
                await bed.wait_ready(bed.nodes)
                await asyncio.sleep(_FAULT_FREE_S)
                for node in bed.nodes:
                    count = await asyncio.to_thread(metric, node, "sos_quorum_reads_total")
                    self._report.quorum_reads += round(count)
                is_whole = True
            except AssertionError as error:
                self._report.problems.append(f"alive: after all faults: {error}")
            finally:
                for watch in watches:
                    if not watch.cancel():
                        self._report.problems.append(f"load: a check failed: {watch.exception()!r}")
                await probe.stop()
            self._report.writes_s = probe.durations_s
            await load.stop()
            await multi_key.stop()
            self._report.walks = multi_key.walks
            self._report.problems += [f"listed: {text}" for text in multi_key.disorder]
            self._mark("faults")
            if proof is not None:
                self._report.problems += await proof.end()
                self._report.proved = proof.operations
                self._report.extensions = proof.extensions
                self._mark("proof")
            self._check_history(load.recorder)
            self._mark("history")
            if is_whole:
                await self._check_idle(load.recorder)
                self._mark("rest")

    def _mark(self, phase: str) -> None:
        """Record the duration of the phase that has just ended."""
        now = time.monotonic()
        self._report.phases_s[phase] = now - self._marked_s
        self._marked_s = now

    async def _make_bucket(self) -> None:
        node = self._bed.nodes[0]
        connection = Connection(node.host, node.s3_port, CREDENTIALS)
        answer = await connection.request("PUT", f"/{BUCKET}")
        assert answer.status == 200, answer
        connection.close()

    # --- faults -----------------------------------------------------------------------------------
    async def _inject_faults(self) -> None:
        """Inject faults until the time is over and every kind has taken effect."""
        kinds = [nemesis.kind for nemesis in self._nemeses]
        stream = self._bed.streams["schedule"]
        end = time.monotonic() + self._seconds
        tries, progress = 0, Progress()
        for batch in pairs(kinds, stream) if self._in_pairs else singles(kinds, stream):
            missed = {kind.name for kind in kinds} - set(self._report.faults)
            if time.monotonic() > end:
                if not missed or tries > 2 * len(kinds):
                    break
                if not missed & {fault.kind for fault in batch}:
                    continue
                tries += 1
            next_s = time.monotonic() + self._every_s
            await asyncio.gather(*(self._inject(fault) for fault in batch))
            await asyncio.sleep(max(stream.uniform(0.2, 0.8), next_s - time.monotonic()))
            progress.report(self._progress_line)
        self._report.problems += [f"fault: {kind} never took effect" for kind in sorted(missed)]

    def _progress_line(self) -> str:
        report = self._report
        faults = report.faults
        line = f"{faults.total()} faults of {len(faults)} kinds, {len(report.problems)} problems"
        return f"{line}; the last: {report.problems[-1][:200]}" if report.problems else line

    async def _inject(self, fault: Fault) -> None:
        nemesis, record = NEMESES[fault.kind], FaultRecord(fault=fault)
        self._report.injected_faults.append(record)
        await asyncio.sleep(fault.start_s)
        called = time.monotonic()
        try:
            async with nemesis.act(self._bed, record):
                record.began_s = time.monotonic()
                await asyncio.sleep(fault.stop_s - fault.start_s)
        except NotFired as reason:
            record.notes.append(f"not fired: {reason}")
            return
        except AssertionError as error:
            self._report.problems.append(f"alive: {fault.kind} on {record.target}: {error}")
            await self._start_stopped_nodes()
        record.ended_s = time.monotonic()
        if self._in_pairs:
            return  # the other fault of the pair may still be active
        if nemesis.recovery_s is None:
            self._note_gap(fault.kind, called, record.ended_s)
        else:
            await self._note_recovery(record, nemesis.recovery_s)

    def _note_gap(self, kind: str, start: float, stop: float) -> None:
        """Record the longest interval without an acknowledged write during the fault."""
        gap_s = self._probe.gap_s(start, stop)
        self._report.gaps_s.setdefault(kind, []).append(gap_s)
        if gap_s > WRITE_GAP_S_MAX:
            self._report.problems.append(f"alive: no write for {gap_s:.1f} s during {kind}")

    async def _note_recovery(self, record: FaultRecord, due_s: float) -> None:
        """Record how soon writes resumed, which requires a leader that a majority follows."""
        kind, removed_s = record.fault.kind, record.removed_s or record.ended_s
        recovery_s = await self._probe.recovery_s(removed_s, timeout_s=_TIMEOUT_FACTOR * due_s)
        self._report.recoveries_s.setdefault(kind, []).append(recovery_s)
        if recovery_s > _TIMEOUT_FACTOR * due_s:
            self._report.problems.append(f"alive: no write until {recovery_s:.1f} s after {kind}")

    async def _start_stopped_nodes(self) -> None:
        """Start the nodes that an aborted fault left down, so that the rest of the run is valid."""
        for node in self._bed.nodes:
            if node.process is None and not self._bed.is_claimed(node):
                self._bed.cluster.start_node(node)

    # --- checks -----------------------------------------------------------------------------------
    def _check_history(self, recorder: Recorder) -> None:
        report = self._report
        report.outcomes = recorder.outcomes
        report.operations_checked = len(recorder.ops)
        report.positions = sum(op.position is not None for op in recorder.ops)
        report.groups = sum(1 for _ in groups(recorder.ops))
        found = verdict.find(recorder.ops)
        if self._swaps:
            falls = [record.began_s for record in report.injected_faults if record.hits]
            found += verdict.leaders_without_swaps(recorder.ops, falls)
        found += [f"bytes: {line}" for line in recorder.wrong_bytes]
        found += [
            f"unexpected response ({n}x): {text}"
            for text, n in recorder.unexpected_responses.items()
        ]
        if found:
            write_history(self._directory / "history.jsonl", recorder.ops)
        report.problems += found

    async def _check_idle(self, recorder: Recorder) -> None:
        """Check the cluster as the faults left it, then stopped, then after a restart.

        A ``brief`` run only reads the keys back after the restart.
        """
        bed = self._bed
        await self._check_running(recorder)
        await self._check_stopped()
        await bed.restart(*bed.nodes)
        if self._brief:
            await self._read_back(recorder)
            return
        await self._check_running(recorder)
        await self._check_stopped()

    async def _check_running(self, recorder: Recorder) -> None:
        problems = self._report.problems
        try:
            await self._bed.wait_in_sync(_IN_SYNC_S)
            if self._bed.erasure:
                await self._large.encode_remaining()
            if not self._is_control:  # Its lost blobs would fail every scrub.
                await self._bed.scrub(_IN_SYNC_S)
                problems += await final_checks.status_is_true(self._bed)
        except AssertionError as error:
            problems.append(f"alive: {error}")
        await self._read_back(recorder)
        inventories = partial(final_checks.inventories_are_clean, replicas=self._bed.replicas)
        for check in (final_checks.catalogs_agree, inventories):
            problems += await asyncio.to_thread(_all, check, self._bed.nodes)

    async def _check_stopped(self) -> None:
        problems, nodes = self._report.problems, self._bed.nodes
        stopping = [
            asyncio.to_thread(self._bed.cluster.stop_node, node, deadline_s=30.0) for node in nodes
        ]
        for node, code in zip(nodes, await asyncio.gather(*stopping), strict=True):
            if code != 0:
                problems.append(f"stop: {node.name} exited with {code}\n{node.log_alarms()}")
        sound = [
            asyncio.to_thread(_all, final_checks.directories_are_intact, [node]) for node in nodes
        ]
        for found in await asyncio.gather(*sound):
            problems += found
        for check in (final_checks.journals_agree, final_checks.logs_are_clean):
            problems += await asyncio.to_thread(_all, check, nodes)

    async def _read_back(self, recorder: Recorder) -> None:
        """P1: read every key through every node. The nodes must agree, and the history must stay
        linearizable with these reads appended.
        """
        await self._large.read_back()
        keys = sorted({key for op in recorder.ops for key in op.touched()})
        reads = await asyncio.gather(
            *(self._read_all(node, keys, recorder) for node in self._bed.nodes)
        )
        final = [op for ops in reads for op in ops]
        seen: dict[str, set[str | None]] = {}
        for op in final:
            seen.setdefault(op.key, set()).add(op.answer)
        problems = self._report.problems
        problems += [
            f"state: the nodes differ on {key}: {values}"
            for key, values in seen.items()
            if len(values) != 1
        ]
        self._report.keys_read_back = len(keys)
        problems += [text for text in verdict.extend(recorder, final) if text not in problems]

    async def _read_all(self, node: TestNode, keys: list[str], recorder: Recorder) -> list[Op]:
        problems, found = self._report.problems, []
        connection = Connection(node.host, node.s3_port, CREDENTIALS, tag=node.name)
        for key in keys:
            called = time.monotonic()
            try:
                answer = await connection.request("GET", f"/{BUCKET}/{quote(key)}")
            except (ConnectionLost, TimeoutError) as error:
                problems.append(f"alive: {key} cannot be read through {node.name}: {error!r}")
                continue
            value: str | None = None
            if answer.status == 200:
                value = answer.headers["etag"].strip('"')
                if hashlib.md5(answer.body).hexdigest() != value:
                    problems.append(f"bytes: {key} through {node.name}")
            elif answer.status != 404:
                problems.append(f"alive: {key} through {node.name}: {answer.status}")
                continue
            op = Op(
                id=recorder.fresh_id(), kind=Kind.GET, key=key, called=called,
                returned=time.monotonic(), answer=value, node=node.name,
                position=position_of(answer),
            )  # fmt: skip
            found.append(op)
        connection.close()
        return found

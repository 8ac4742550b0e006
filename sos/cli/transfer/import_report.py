"""Prints the report of `sos import`, as text or as JSON."""

import json
from collections.abc import Mapping

import click
from msgspec.structs import asdict

from sos.base.reporting.log_text import printable
from sos.base.text.units import format_bytes, format_count
from sos.tools.movers.importer.options import Options
from sos.tools.movers.importer.report import ComparisonCounts, Counts, Problem, Report


def _totals[C: Counts | ComparisonCounts](kind: type[C], buckets: Mapping[str, C]) -> C:
    names = kind.__struct_fields__
    sums = {name: sum(getattr(row, name) for row in buckets.values()) for name in names}
    return kind(**sums)


def _notes(report: Report, options: Options) -> list[str]:
    """Return the information that is no failure."""
    totals = _totals(Counts, report.buckets)
    notes = list(report.notes)
    if report.has_saved_map:
        notes.append(f"The old and new version ids are in {options.version_map}.")
    if totals.copied:
        notes.append("Version ids change: SOS gives each version an id of its own.")
        if options.version_map is None:
            notes.append("--version-map FILE writes the old and new ids, also in a later run.")
    if totals.deletions_not_applied:
        notes.append(
            f"SOS keeps {format_count(totals.deletions_not_applied, 'version')} that the source"
            " has deleted. --delete applies such deletions."
        )
    if totals.unchanged and not (options.recheck or options.deep):
        notes.append(
            "The tags of versions that were copied before are compared only if a lifecycle rule"
            " or a policy uses them. --recheck compares all tags."
        )
    if totals.verified_by_size_only:
        notes.append(
            f"Only the size of {format_count(totals.verified_by_size_only, 'version')} was"
            " verified, because there is no checksum and no ETag that can be computed."
        )
    if totals.verified_by_second_read:
        notes.append(
            f"A second read verified {format_count(totals.verified_by_second_read, 'version')},"
            " because the source's ETags, checksums or part sizes contradict each other."
        )
    if report.comparisons and not options.deep:
        notes.append(
            "The comparison covers the order, sizes and ETags of versions."
            " --verify --deep also compares their bytes."
        )
    if options.dry_run:
        notes.append(
            "This was a dry run. It finds archived objects, but not other unreadable ones or"
            " documents that the node refuses, and does not list every difference in settings."
        )
    return notes


def print_json(report: Report, options: Options, *, is_finished: bool) -> None:
    """Print the problems one by one, because there may be millions."""
    summary = {
        "dry_run": options.dry_run,
        "verify": options.verify,
        "deep": options.deep,
        "finished": is_finished,
        "totals": asdict(_totals(Counts, report.buckets)),
        "buckets": {name: asdict(counts) for name, counts in report.buckets.items()},
        "comparison": {
            "totals": asdict(_totals(ComparisonCounts, report.comparisons)),
            "buckets": {name: asdict(counts) for name, counts in report.comparisons.items()},
        },
        "identities": {kind: asdict(counts) for kind, counts in report.identities.items()},
        "protection_differences": [difference.as_json() for difference in report.differences],
        "notes": _notes(report, options),
    }
    click.echo(json.dumps(summary, indent=2).removesuffix("\n}") + ',\n  "problems": [', nl=False)
    for at, problem in enumerate(report.problems()):
        click.echo(f"{',' if at else ''}\n    {json.dumps(problem._asdict())}", nl=False)
    click.echo("\n  ]\n}")


def print_text(report: Report, options: Options, *, is_finished: bool) -> None:
    for problem in report.problems():
        click.echo(printable(_describe_problem(problem)))
    for kind, entries in report.identities.items():
        click.echo(
            f"{kind.replace('_', ' ')} entries: {entries.created:,}"
            f" {'to create' if options.dry_run else 'created'}, {entries.unchanged:,} unchanged,"
            f" {entries.left_out:,} left out"
        )
    if not options.verify:
        for name, counts in _rows(Counts, report.buckets):
            text = _describe_counts(counts, options.dry_run, is_finished=is_finished)
            click.echo(printable(f"{name}: {text}"))
    if report.comparisons:
        for name, compared in _rows(ComparisonCounts, report.comparisons):
            click.echo(printable(f"{name}: {_describe_comparison(compared)}"))
    for note in _notes(report, options):
        click.echo(printable(f"note: {note}"))
    if report.problem_count or (is_finished and not options.dry_run):
        click.echo(_conclusion(report, options))


def _rows[C: Counts | ComparisonCounts](
    kind: type[C], buckets: Mapping[str, C]
) -> list[tuple[str, C]]:
    if len(buckets) == 1:
        return [*buckets.items()]
    return [*buckets.items(), (f"{len(buckets)} buckets", _totals(kind, buckets))]


def _conclusion(report: Report, options: Options) -> str:
    if report.problem_count and options.verify:
        return f"Differences and failed checks, as listed above: {report.problem_count:,}."
    if report.problem_count:
        verb = "that would not be" if options.dry_run else "not"
        return f"Items {verb} carried over, as listed above: {report.problem_count:,}."
    if options.verify:
        return (
            "Only settings or access differ." if report.differences else "No difference was found."
        )
    if not report.buckets and not report.identities:
        return "Nothing was imported, because the source lists no bucket for these keys."
    if any(counts.changed_during_run for counts in report.comparisons.values()):
        return "The source changed during the run. Import again to carry over the changes."
    subject = "Every object" if report.differences else "Everything"
    return f"{subject} was carried over, as far as the source's listings show."


def _describe_comparison(counts: ComparisonCounts) -> str:
    text = (
        f"compared {format_count(counts.source_versions, 'version')} at the source with"
        f" {counts.target_versions:,} in SOS: {counts.equal:,} equal, {counts.missing:,} missing,"
        f" {counts.different:,} different"
    )
    more = {
        "unreadable": counts.unreadable,
        "changed during the run": counts.changed_during_run,
        "only in SOS": counts.only_in_target,
    }
    parts = [text, *(f"{count:,} {label}" for label, count in more.items() if count)]
    if counts.compared_bytes:
        parts.append(f"{format_bytes(counts.compared_bytes)} read from each side")
    return ", ".join(parts)


def _describe_problem(problem: Problem) -> str:
    if not problem.bucket:
        return f"[{problem.kind}] {problem.message}"
    return f"[{problem.kind}] {problem.place}: {problem.message}"


def _describe_counts(counts: Counts, is_dry_run: bool, *, is_finished: bool) -> str:
    verb = "would copy" if is_dry_run else "copied"
    if not is_finished:  # The node may have stored versions whose outcomes never arrived.
        verb += " at least"
    text = f"{verb} {format_count(counts.copied, 'version')} ({format_bytes(counts.copied_bytes)})"
    more = {
        "of them delete markers": counts.delete_markers,
        "unchanged": counts.unchanged,
        "to update" if is_dry_run else "updated": counts.updated,
        "to delete" if is_dry_run else "deleted": counts.deleted,
    }
    return ", ".join([text, *(f"{count:,} {label}" for label, count in more.items() if count)])

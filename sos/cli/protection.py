"""The shared options and report of the commands that move a bucket."""

from collections.abc import Iterable

import click

from sos.admin.client import for_terminal
from sos.cli.options import fail
from sos.shared.differences import ProtectionDifference

strict_option = click.option(
    "--strict",
    is_flag=True,
    help="Exit with 1 if a bucket differs from its original in settings or access.",
)
namesakes_option = click.option(
    "--allow-namesakes",
    is_flag=True,
    help="Give the existing users, roles and accounts of this cluster what the bucket's policy and "
    "ACL allow to those of the same name at the original. A Deny always applies by name.",
)
denied_readers_option = click.option(
    "--allow-denied-readers",
    is_flag=True,
    help="Continue although someone who may not read the source could read the copy.",
)


def report_differences(
    differences: Iterable[ProtectionDifference], *, strict: bool = False, as_json: bool = False
) -> None:
    """Print the differences unless the JSON output has them, and then fail under ``--strict``."""
    found = list(differences)
    if found and not as_json:
        click.echo("Differences in settings and access:", err=True)
        for difference in found:
            consequence = difference.consequence.value.replace("_", " ")
            subject = f"{difference.bucket or 'all buckets'}, {difference.aspect} ({consequence})"
            click.echo(f"  {for_terminal(f'{subject}: {difference.message}')}", err=True)
    if found and strict:
        fail("settings or access differ, and --strict was given. Nothing was undone.")

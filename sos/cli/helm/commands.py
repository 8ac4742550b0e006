"""The group `sos helm`."""

import click

from sos.cli.helm.provision import provision
from sos.cli.helm.rollout import rollout
from sos.cli.verbs import Verbs


@click.group(cls=Verbs)
def helm() -> None:
    """Run the jobs of the Helm chart."""


helm.add_command(provision)
helm.add_command(rollout)

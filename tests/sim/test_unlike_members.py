"""Whole nodes that were started with different settings. Times are virtual."""

from __future__ import annotations

from dataclasses import replace

from sos.cli.doctor import diagnose
from tests.crash.calls import Run
from tests.sim.nodes.status import status


def test_doctor_names_a_member_with_another_domain(run: Run) -> None:
    """Which node a client reaches decides whether it is served."""
    _, other, odd = run.roles()
    odd.kill()
    odd.config = replace(odd.config, s3=replace(odd.config.s3, domain="s3.test"))
    odd.start()
    run.until(run.cluster.is_whole)
    run.cluster.world.run_for(2.0)

    (found,) = diagnose(status(other))

    assert "--s3-domain" in found.what
    assert f"{odd.name} s3.test" in found.what
    assert f"{other.name} none" in found.what

"""Simulated nodes that were started with different settings."""

from copy import replace

from sos.status.doctor.diagnosis import diagnose
from tests.support.crash.calls import Run
from tests.support.node_sim.machine import Machine
from tests.support.node_sim.status import status


def _give_a_domain(run: Run, odd: Machine) -> None:
    odd.kill()
    odd.config = replace(odd.config, s3=replace(odd.config.s3, domain="s3.test"))
    odd.start()
    run.until(run.cluster.is_whole)
    run.cluster.world.run_for(2.0)


def test_doctor_names_a_member_with_another_domain(run: Run) -> None:
    """With different domains, a request succeeds or fails depending on the node that gets it."""
    _, other, odd = run.roles()
    _give_a_domain(run, odd)

    (found,) = diagnose(status(other))

    assert "--s3-domain" in found.what
    assert f"{odd.name} s3.test" in found.what
    assert f"{other.name} none" in found.what


def test_wrong_domain_stops_applying_when_its_node_stops(run: Run) -> None:
    """The domain may cover the other nodes' host names. Stopping its node must restore service."""
    leader, other, odd = run.roles()
    _give_a_domain(run, odd)

    def refused() -> set[tuple[str, ...] | None]:
        parts = (one.gateways[0].parts for one in (leader, other))
        return {None if one is None else one.access.link.state.other_domains for one in parts}

    assert refused() == {("s3.test",)}

    run.cluster.retire(odd)

    run.until(lambda: refused() == {()})

"""An unmapping keeps the way back to 0.8.0 open, and `sos bucket show` admits what it lacks."""

import pytest

from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import run, run_json
from tests.support.cluster.releases import RELEASE_0_8_0
from tests.support.console_client import ConsoleClient
from tests.support.oidc.console_sign_in import sign_in
from tests.support.oidc.issuer import LoopbackIssuer
from tests.support.release.upgrades import start_release, start_upgraded, stop

pytestmark = pytest.mark.timeout(300)


def test_unmapping_below_level_21_records_nothing(tmp_path):
    with Cluster(tmp_path, count=1) as cluster, LoopbackIssuer(algorithm="ES256") as issuer:
        for name in ("authorization", "token", "userinfo"):
            issuer.discovery[f"{name}_endpoint"] = f"{issuer.url}/{name}"
        node = start_release(cluster, RELEASE_0_8_0, "0.8.0", tmp_path)
        stop(cluster, node)
        start_upgraded(cluster, node)
        run(node, "issuer", "create", issuer.url, "--audience", "sos")
        run(node, "issuer", "enable-sign-in", issuer.url, "--client-id", "console")
        run(node, "issuer", "map", issuer.url, "--group", "staff", "--policy", "read-only")
        person = sign_in(ConsoleClient(node), issuer, policy="staff")

        run(node, "issuer", "unmap", issuer.url, "--group", "staff")

        assert person.s3("GET", "site").status == 200
        rows = run_json(node, "bucket", "show", "site")["access"]
        [earlier] = [row for row in rows if row["kind"] == "earlier sign-in"]
        assert "whatever the policies" in earlier["may"]
        assert run_json(node, "cluster", "raise-level", "--yes")["previous"] == 20

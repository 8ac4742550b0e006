"""The private authorities that `sos minio server` trusts for its own connections."""

import pytest

from tests.support.cluster.objects import until
from tests.support.cluster.webhooks import DEADLINE_S, Receiver, notify
from tests.support.oidc.issuer import LoopbackIssuer
from tests.support.s3.minio_container import Container
from tests.support.s3.tls import make_certificate, make_signed_certificate

ROOT = ("minio", "minio-secret")


def folder(path):
    path.mkdir(parents=True)
    return path


@pytest.mark.parametrize("is_single_process", [False, True])
def test_node_trusts_the_folder_cas_beside_the_system(tmp_path, is_single_process):
    """The environment file names the system's authorities, and a target's id has a hyphen."""
    node = Container(folder(tmp_path / "certs"))
    authority, *office = make_signed_certificate(folder(tmp_path / "office"), "office.test")
    (folder(tmp_path / "certs/CAs/more") / "office").symlink_to(authority)
    public, unknown = (make_certificate(folder(tmp_path / name)) for name in ("public", "unknown"))
    with (
        Receiver(tls=office) as private,
        Receiver(tls=public) as known,
        Receiver(tls=unknown) as untrusted,
        LoopbackIssuer(algorithm="ES256", tls=office) as issuer,
    ):
        receivers = {"team-dev": private, "team.ops": known, "other": untrusted}
        lines = [
            f"SSL_CERT_FILE={public[0]}",
            f"SOS_SINGLE_PROCESS={is_single_process}",
            f"MINIO_IDENTITY_OPENID_CONFIG_URL={issuer.url}/.well-known/openid-configuration",
            "MINIO_IDENTITY_OPENID_CLIENT_ID=console",
        ]
        for name, receiver in receivers.items():
            lines += [f"MINIO_NOTIFY_WEBHOOK_ENABLE_{name}=on"]
            lines += [f"MINIO_NOTIFY_WEBHOOK_ENDPOINT_{name}={receiver.url}"]
        (tmp_path / "env").write_text("\n".join(lines))

        with node.running(*ROOT, CONFIG_ENV_FILE=str(tmp_path / "env")) as s3:
            s3.create_bucket(Bucket="inbox")
            notify(s3, "inbox", *receivers)
            s3.put_object(Bucket="inbox", Key="a")
            private.wait_for("a")
            known.wait_for("a")
            until(lambda: issuer.requests, "the issuer's discovery", DEADLINE_S)
            until(lambda: "certificate" in node.exec("webhook", "list"), "the refusal", DEADLINE_S)
        assert not untrusted.requests
    assert "CAs" not in node.log.read_text()

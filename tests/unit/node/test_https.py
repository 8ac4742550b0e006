"""The certificate that ``--https`` generates, as a strict TLS client sees it."""

import errno
import os
import shutil
import ssl
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from sos.base.crypto.cipher import certificate_hosts
from sos.base.errors import StartRefused
from sos.config.https_files import HttpsFiles
from sos.config.loader import load
from sos.config.rendering import describe
from sos.config.root_keys_file import RootPair
from sos.net.generated_certificate import Authority
from sos.net.tls import tls_context
from sos.node.startup.banner import render_banner
from sos.node.startup.https import keep_renewed, prepare_certificate


def configured(data, **variables):
    return load({}, environment={"SOS_DATA": str(data), "SOS_HTTPS": "true"} | variables)


def start(data, **variables):
    prepare_certificate(configured(data, **variables))
    return HttpsFiles.of(str(data))


def is_accepted(files, host, ca=None):
    trust = ssl.create_default_context(cadata=ca or Path(files.ca).read_text())
    trust.verify_flags |= ssl.VERIFY_X509_STRICT
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = trust.wrap_bio(down, up, server_hostname=host)
    server = tls_context(files.server, files.server).wrap_bio(up, down, server_side=True)
    for side in (client, server):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    try:
        client.do_handshake()
    except ssl.SSLCertVerificationError:
        return False
    return True


def test_a_disk_error_in_the_lookup_of_the_authority_does_not_replace_it(tmp_path, monkeypatch):
    trusted = Path(start(tmp_path).ca).read_text()
    lstat = os.lstat

    def failing_lstat(path, **options):
        if os.fspath(path).endswith("ca.key"):
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return lstat(path, **options)

    monkeypatch.setattr(os, "lstat", failing_lstat)

    assert is_accepted(start(tmp_path), "localhost", trusted)


def test_certificate_covers_the_configured_names_and_no_others(tmp_path):
    files = start(
        tmp_path,
        SOS_HTTPS_NAMES="NAS.test,192.0.2.7,[2001:db8::1]",
        SOS_S3_DOMAIN="s3.test",
        SOS_S3_PUBLIC_URL="https://public.test:8443",
    )
    hosts = ["localhost", "::1", "nas.test", "192.0.2.7", "2001:db8::1", "a.s3.test", "public.test"]
    assert [host for host in (*hosts, "other.test") if is_accepted(files, host)] == hosts
    assert [os.stat(path).st_mode & 0o777 for path in files] == [0o644, 0o600, 0o600]


def test_clients_keep_their_trust_through_restarts_and_new_names(tmp_path):
    files = start(tmp_path)
    ca, first = Path(files.ca).read_text(), Path(files.server).read_text()
    assert Path(start(tmp_path).server).read_text() == first
    assert is_accepted(start(tmp_path, SOS_HTTPS_NAMES="new.test"), "new.test", ca)
    Path(files.server).write_text(first[:900])
    assert is_accepted(start(tmp_path), "localhost", ca)


def test_running_node_renews_its_certificate_but_never_its_authority(tmp_path):
    hosts = certificate_hosts(Path(start(tmp_path).server).read_bytes())
    shutil.rmtree(tmp_path / "tls")
    files, checks = HttpsFiles.of(str(tmp_path)), []
    keep_renewed(configured(tmp_path), lambda _, check: checks.append(check))
    checks.pop()()
    assert not os.path.exists(files.ca_key)

    old = Authority(files.ca_key, datetime.now(UTC) - timedelta(days=400), hosts)
    old.publish(files.ca)
    old.ensure_issued(files.server, hosts)
    assert not is_accepted(files, "localhost")
    checks.pop()()
    assert is_accepted(files, "localhost")


def test_certificate_is_renewed_long_before_it_expires(tmp_path):
    files, now = HttpsFiles.of(str(tmp_path)), datetime.now(UTC)
    authorities = [Authority(files.ca_key, now + timedelta(days=days)) for days in (0, 200, 300)]
    assert [each.ensure_issued(files.server, ["a"]) for each in authorities] == [True, False, True]


def test_nodes_share_a_copied_authority(tmp_path, tmp_path_factory):
    first = start(tmp_path_factory.mktemp("first"))
    shutil.copy(first.ca_key, start(tmp_path).ca_key)
    second = start(tmp_path)
    assert Path(second.ca).read_text() == Path(first.ca).read_text()
    assert is_accepted(second, "localhost")


@pytest.mark.parametrize("host", ["bank.example", "notstore.example", "198.51.100.1"])
def test_authority_cannot_sign_for_other_public_hosts(tmp_path, host):
    start(tmp_path, SOS_HTTPS_NAMES="store.example")
    with pytest.raises(StartRefused, match=f"was made for other names than {host}"):
        start(tmp_path, SOS_HTTPS_NAMES=host)
    files = start(
        tmp_path, SOS_HTTPS_NAMES="n2.store.example,10.1.2.3", SOS_S3_PUBLIC_URL=f"https://{host}"
    )
    assert is_accepted(files, "n2.store.example")
    Authority(files.ca_key, datetime.now(UTC)).ensure_issued(files.server, [host])
    assert not is_accepted(files, host)


def test_damaged_authority_is_reported_and_not_replaced(tmp_path):
    Path(start(tmp_path).ca_key).write_text("damaged")
    with pytest.raises(StartRefused, match=r"ca\.key is damaged.*delete the file"):
        start(tmp_path)


def test_printed_configuration_loads_before_the_first_start(tmp_path):
    config = configured(tmp_path / "data")
    (tmp_path / "sos.toml").write_text(describe(config))
    assert load({}, file=str(tmp_path / "sos.toml"), environment={}).s3 == config.s3
    assert not (tmp_path / "data").exists()


def test_port_keeps_its_own_certificate(tmp_path):
    own = start(tmp_path).server
    config = configured(tmp_path / "data", SOS_S3_TLS_CERT=own, SOS_S3_TLS_KEY=own)
    assert (config.s3.tls_cert, config.admin.tls_cert) == (own, f"{tmp_path}/data/tls/server.pem")


def test_banner_says_how_to_trust_the_node(tmp_path):
    start(tmp_path)
    banner = render_banner(configured(tmp_path), RootPair("access", "secret-key"))
    assert "https://127.0.0.1:9400/console/ca.crt" in banner
    assert banner.split("AWS_CA_BUNDLE=")[1].splitlines()[0].endswith("/tls/ca.crt")


@pytest.mark.parametrize(
    ("variables", "message"),
    [
        ({"SOS_HTTPS": "false", "SOS_HTTPS_NAMES": "a.test"}, "needs --https true"),
        ({"SOS_ADMIN": "http://127.0.0.1:9400"}, "contradicts --https"),
        *(
            ({"SOS_HTTPS_NAMES": name}, "expected a host name or an address")
            for name in ("a.test:9000", "https://a.test", "é.test", "a..test", "::", "*", "1.2.3")
        ),
    ],
)
def test_bad_settings_are_refused(tmp_path, variables, message):
    with pytest.raises(StartRefused, match=message):
        configured(tmp_path, **variables)

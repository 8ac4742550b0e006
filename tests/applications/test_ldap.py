"""The sign-on guide's recipe for LDAP, with real Keycloak and OpenLDAP."""

import os
import socket
import subprocess
import sys
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest

from tests.applications.recipes import clients
from tests.support.cluster.nodes import ROOT_SECRET_KEY, Cluster, free_ports
from tests.support.cluster.objects import until
from tests.support.cluster.operator import s3_client
from tests.support.faults.capabilities import needs
from tests.support.manual import read_blocks
from tests.support.oidc.console_sign_in import rights_of, sign_in_by_visit
from tests.support.oidc.keycloak import PASSWORD, LoginRefused, run_keycloak

pytestmark = [needs("jail"), pytest.mark.timeout(1800)]

CONNECT, REGISTER, END_SIGN_IN = (
    block.code for block in read_blocks("docs/guides/single-sign-on.md") if "LDAP" in block.note
)
SLAPD = clients.HOME / "slapd"
BUCKET = "reports"
BASE = "dc=example,dc=com"
ADMIN = f"cn=admin,{BASE}"
READER = f"cn=keycloak,{BASE}"
WAIT_S = 300
GROUPS = {
    "analysts": ("ada", "bea", "cem"),
    "engineers": ("ann", "bob", "cem"),
    "read-write": ("eve",),  # This is not mapped, and has the name of a policy.
}
CONFIGURATION = f"""
include {SLAPD}/etc/ldap/schema/core.schema
include {SLAPD}/etc/ldap/schema/cosine.schema
include {SLAPD}/etc/ldap/schema/inetorgperson.schema
modulepath {SLAPD}/usr/lib/ldap
moduleload back_mdb
database mdb
directory .
suffix "{BASE}"
rootdn "{ADMIN}"
rootpw {PASSWORD}
access to attrs=userPassword by * auth
access to * by dn.exact="{READER}" read by * auth
"""


def person(name):
    return f"uid={name},ou=people,{BASE}"


def entries():
    yield f"dn: {BASE}\nobjectClass: domain\ndc: example"
    yield f"dn: {READER}\nobjectClass: person\nsn: keycloak\nuserPassword: reader-password"
    for unit in ("people", "groups"):
        yield f"dn: ou={unit},{BASE}\nobjectClass: organizationalUnit"
    for name in {name for members in GROUPS.values() for name in members}:
        yield (
            f"dn: {person(name)}\nobjectClass: inetOrgPerson\ncn: {name}\ngivenName: {name}\n"
            f"sn: Example\nmail: {name}@example.com\nuserPassword: {name}-password"
        )
    for group, members in GROUPS.items():
        lines = "".join(f"\nmember: {person(name)}" for name in members)
        yield f"dn: cn={group},ou=groups,{BASE}\nobjectClass: groupOfNames{lines}"


def libraries():
    return {"LD_LIBRARY_PATH": str(next(SLAPD.rglob("libslapi*")).parent)}


@contextmanager
def run_slapd(directory, port):
    """Yield the URL of an empty directory."""
    url = f"ldap://127.0.0.1:{port}"
    (directory / "slapd.conf").write_text(CONFIGURATION)
    command = [SLAPD / "usr/sbin/slapd", "-d", "0", "-f", "slapd.conf", "-h", url]
    with subprocess.Popen(command, cwd=directory, env=libraries()) as process:

        def listens():
            assert process.poll() is None, "slapd has exited"
            with suppress(ConnectionRefusedError), socket.create_connection(("127.0.0.1", port)):
                return True

        try:
            until(listens, "slapd", WAIT_S)
            yield url
        finally:
            process.kill()


class Company:
    """A directory, Keycloak and SOS, and an administrator's terminal."""

    def __init__(self, home, node, keycloak, ldap_url):
        self._home = home
        self._node = node
        self._keycloak = keycloak
        programs = (clients.HOME / "keycloak/bin", SLAPD / "usr/bin", Path(sys.executable).parent)
        self._variables = {
            "PATH": os.pathsep.join([*map(str, programs), os.defpath]),
            **libraries(),
            "HOME": str(home),
            "JAVA_HOME": str(clients.java_home()),
            "KC_OPTS": f"-Duser.home={home}",  # Java ignores HOME.
            "SOS_ADMIN": f"127.0.0.1:{node.admin_port}",
            "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY,
            "KEYCLOAK": keycloak.url,
            "KC_CLI_PASSWORD": PASSWORD,
            "LDAP_URL": ldap_url,
            "BASE_DN": BASE,
            "BIND_DN": READER,
            "BIND_PASSWORD": "reader-password",
            "CONSOLE": f"http://127.0.0.1:{node.admin_port}/console/",
        }

    def run(self, script, stdin=""):
        command = ["bash", "-euc", script]
        options = {"cwd": self._home, "env": self._variables, "timeout": WAIT_S}
        subprocess.run(command, input=stdin, text=True, check=True, **options)

    def change_directory(self, ldif):
        self.run(f'ldapmodify -a -x -H "$LDAP_URL" -D {ADMIN} -w {PASSWORD}', ldif)

    def leave_group(self, name, group):
        change = f"changetype: modify\ndelete: member\nmember: {person(name)}"
        self.change_directory(f"dn: cn={group},ou=groups,{BASE}\n{change}")

    def sign_in(self, name, cookies=None, password=None):
        password = password or f"{name}-password"
        visit = partial(self._keycloak.sign_in, user=name, password=password, cookies=cookies)
        return sign_in_by_visit(self._node, visit)

    def access(self, name, **options):
        """Return what a new sign-in can do, or the console's error."""
        browser, reply = self.sign_in(name, **options)
        return rights_of(browser, BUCKET) if reply.status == 200 else reply.json["error"]


@pytest.fixture(scope="module")
def company(_only_loopback, tmp_path_factory):
    if not all(map(clients.is_installed, ("slapd", "keycloak"))):
        pytest.skip("needs slapd and Keycloak: run python3 scripts/check.py --all applications")
    directory = tmp_path_factory.mktemp
    ldap_port, keycloak_port = free_ports(2)
    with (
        run_slapd(directory("slapd"), ldap_port) as ldap_url,
        run_keycloak(directory("keycloak"), keycloak_port) as keycloak,
        Cluster(directory("sos"), count=1) as cluster,
    ):
        cluster.start()
        s3 = s3_client(cluster.nodes[0])
        s3.create_bucket(Bucket=BUCKET)
        s3.put_object(Bucket=BUCKET, Key="a", Body=b"a")
        company = Company(directory("home"), cluster.nodes[0], keycloak, ldap_url)
        company.change_directory("\n\n".join(entries()))
        company.run(CONNECT)
        company.run(REGISTER)
        yield company


def test_mapped_groups_decide_the_rights(company):
    assert company.access("ada") == "read"
    assert company.access("bob") == "read write"
    assert "names no policy" in company.access("eve")
    with pytest.raises(LoginRefused):
        company.sign_in("ada", password="bob-password")


def test_leaving_a_group_applies_at_the_next_sign_in(company):
    cookies = {}
    assert company.access("cem", cookies=cookies) == "read write"
    company.leave_group("cem", "engineers")
    # Keycloak remembers this browser, and asks for no password.
    assert company.access("cem", cookies=cookies, password="unused") == "read"
    company.leave_group("cem", "analysts")
    assert "names no policy" in company.access("cem")


def test_deleted_person_keeps_a_running_sign_in_until_it_is_ended(company):
    cookies = {}
    browser, _ = company.sign_in("ann", cookies)
    colleague, _ = company.sign_in("bea")
    company.change_directory(f"dn: {person('ann')}\nchangetype: delete")
    for remembered in (cookies, None):
        with pytest.raises(LoginRefused):
            company.sign_in("ann", remembered)
    assert rights_of(browser, BUCKET) == "read write"

    company.run(END_SIGN_IN)
    assert rights_of(browser, BUCKET) == ""
    assert rights_of(colleague, BUCKET) == "read"

"""Users, groups, roles, policies and issuers, through the commands and through `POST /iam`."""

import json
from urllib.parse import urlencode

from sos.iam.actions import ACTIONS
from tests.support.cluster.operator import http_status
from tests.support.oidc.issuer import LoopbackIssuer
from tests.support.release.interface.admin_port import sealed, signed_request
from tests.support.s3.tls import make_certificate


def _policy(**statement):
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **statement}]})


POLICY = _policy(Action=["s3:GetObject"], Resource=["arn:aws:s3:::pinned/*"])
EXPIRATION = "2099-01-01T00:00:00Z"
# Each action gets those of these arguments that it declares. declarations.py pins their names.
ARGUMENTS = {
    **{f"{kind}Name": "full" for kind in ("User", "Group", "Role", "Policy")},
    "PolicyArn": "full",
    "PolicyDocument": POLICY,
    "Description": "text",
    "DisplayName": "text",
    "Tags": [{"Key": "team", "Value": "data"}],
    "TagKeys": ["team"],
    "AccessKeyId": "PINNEDACCESSKEY",
    "Expiration": EXPIRATION,
    "Status": "Active",
    "Enabled": True,
    "VersionId": "v1",
    "ClientID": "console",
    "ClientIDList": ["sos"],
    "ThumbprintList": ["a" * 40],
    "AcceptAzp": True,
    "Group": "team",
    "PolicyNames": ["full"],
    "Subject": "person",
    "Scopes": ["openid"],
}
# In these lists, {} stands for User, Group and Role.
CREATIONS = """
    Create{} CreatePolicy PutPolicy CreatePolicyVersion Put{}Policy Attach{}Policy AddUserToGroup
    IssueAccessKey CreateAccessKey EditAccessKey UpdateAccessKey Set{}Status Update{}
    UpdateRoleDescription TagUser TagRole TagPolicy CreateOpenIDConnectProvider
    AddClientIDToOpenIDConnectProvider UpdateOpenIDConnectProviderThumbprint
    TagOpenIDConnectProvider SetOpenIDConnectProviderCertificate EnableSignIn RotateTokenSeal
    SetOpenIDConnectProviderOptions SetSignInPolicies EndUserSessions EndSubjectSessions
"""
READS = """
    Get{} Describe{} List{}s Get{}Policy List{}Policies ListAttached{}Policies ListAccessKeys
    ListUserTags ListRoleTags ListGroupsForUser GetPolicy ListPolicies ListEntitiesForPolicy
    ListPolicyTags GetPolicyVersion ListPolicyVersions GetOpenIDConnectProvider
    ListOpenIDConnectProviders ListOpenIDConnectProviderTags ListSSHPublicKeys ListMFADevices
    ListSigningCertificates ListServiceSpecificCredentials ListInstanceProfilesForRole
    ListVirtualMFADevices
"""
DELETIONS = """
    UntagUser UntagRole UntagPolicy UntagOpenIDConnectProvider DisableSignIn
    RemoveClientIDFromOpenIDConnectProvider DeleteOpenIDConnectProvider DeleteAccessKey
    RemoveUserFromGroup Detach{}Policy Delete{}Policy DeletePolicyVersion Purge{} PurgePolicy
    Create{} Delete{} CreatePolicy DeletePolicy
"""
IMPORTS = """
    ImportMinioPolicy ImportMinioGroup ImportMinioUser ImportMinioServiceAccount
    PutMinioPolicy PutMinioGroup PutMinioUser PutMinioServiceAccount
"""


def run(observer):
    certificate, key = make_certificate(observer.directory)
    with (
        observer.single_node("store") as admin,
        LoopbackIssuer(algorithm="ES256", tls=(certificate, key)) as issuer,
    ):
        admin.s3.create_bucket(Bucket="pinned")
        trust = _policy(Action="sts:AssumeRole", Principal={"AWS": _account_arn(admin)})
        arguments = ARGUMENTS | {
            "AssumeRolePolicyDocument": trust,
            "Url": issuer.url,
            "InternalUrl": issuer.url,
            "OpenIDConnectProviderArn": issuer.url,
            "Certificate": certificate.read_text(),
        }
        _actions(admin, CREATIONS, arguments)
        grant = arguments | {"Access": "read", "Buckets": ["pinned"]}
        _actions(admin, "Add{}Access Remove{}Access Put{}Access", grant)
        _actions(admin, "UpdateAssumeRolePolicy", arguments | {"PolicyDocument": trust})
        _actions(admin, READS, arguments)
        _actions(admin, "ListUsers ListPolicies", {"MaxItems": 1})
        _actions(admin, "GetLoginProfile DeleteLoginProfile", arguments, status=404)
        _reading_commands(admin, issuer.url)
        _present_token(admin, issuer)
        _actions(admin, "SetDefaultPolicyVersion", arguments | {"VersionId": "v2"})
        _actions(admin, DELETIONS, arguments)
        # An import revives no deleted user, so it needs new names.
        imported = {"UserName": "imported", "AccessKeyId": "IMPORTEDACCESSKEY"}
        _actions(admin, IMPORTS, arguments | imported)
        _changing_commands(admin, observer.file("trust.json", trust))
        _issuer_commands(admin, issuer.url)
        admin.call("POST /keys/rotate-root")


def _account_arn(admin):
    creation = {"action": "CreateUser", "arguments": {"UserName": "plain"}}
    (result,) = admin.call("POST /iam", actions=[creation])["results"]
    return result["User"]["Arn"].replace("user/plain", "root")


def _actions(admin, templates, arguments, status=200):
    for template in templates.split():
        for name in dict.fromkeys(map(template.format, ("User", "Group", "Role"))):
            fields = ACTIONS[name].arguments.__struct_encode_fields__
            action = {
                "action": name,
                "arguments": {field: arguments[field] for field in fields if field in arguments},
                "sealed_arguments": {
                    field: sealed("a-secret-0123456789") for field in fields if "Secret" in field
                },
            }
            reply = signed_request(admin.node, "POST /iam", {"actions": [action]})
            assert reply.status == status, (name, reply)
            admin.observer.record_reply(f"POST /iam {name}", "signed", reply)


def _reading_commands(admin, url):
    for kind in ("user", "group", "role", "policy"):
        admin.json(f"{kind} list")
        admin.json(f"{kind} show", "full")
    admin.json("issuer list")
    admin.json("issuer show", url)
    admin.json("issuer check", url, case="no sign-in page", code=1)
    admin.call("POST /iam/check-issuer", url=url)
    admin.call("POST /iam/rights", kind="user", names=["full"])
    admin.call("GET /buckets/access", name="pinned")
    admin.json("bucket show", "pinned")
    admin.json("user key list", "full")
    admin.json("key list")
    admin.call("GET /keys")
    admin.json("policy explain", "full", "s3:GetObject", "pinned/key")
    admin.json("policy explain", "full", "s3:PutObject", "missing/key", case="denied", code=1)
    for resource in ("pinned/key", "missing/key"):
        admin.call("POST /iam/explain", name="full", action="s3:GetObject", resource=resource)


def _present_token(admin, issuer):
    """A gateway exports the metrics of issuers only after it has checked a token."""
    query = {
        "Action": "AssumeRoleWithWebIdentity",
        "Version": "2011-06-15",
        "RoleArn": admin.json("role show", "full")["Role"]["Arn"],
        "RoleSessionName": "job",
        "WebIdentityToken": issuer.token(),
    }
    http_status(admin.node.endpoint, urlencode(query).encode())
    admin.metrics("sos_oidc_", "fetch_failures_total")


def _changing_commands(admin, trust):
    policy = admin.observer.file("policy.json", POLICY)
    admin.s3.create_bucket(Bucket="second")
    admin.json("policy create", "new", policy, "--description=text")
    admin.json("policy set", "new", policy)
    admin.json("policy set", "new", policy)
    _own_keys(admin, "new")
    admin.json("user create --no-key", "keyless")
    key = admin.json("user key create", "new", "--expires=1d")["access_key"]
    for verb in ("disable", "enable", "delete"):
        admin.json(f"user key {verb}", "new", key)
    admin.json("user key delete", "new", admin.json("user key create", "new")["access_key"])
    admin.json("session delete", "new", "--yes")
    admin.json("group create", "new")
    admin.json("group add-user", "new", "keyless")
    admin.json("group remove-user", "new", "keyless")
    admin.json("group add-user", "new", "keyless")
    admin.json("group remove-user", "new", "keyless")
    admin.json("role create", "new", "--trust", trust)
    admin.json("role set", "new", "--max-session=3h")
    admin.json("role set", "new", "--max-session=2h")
    for kind in ("user", "group", "role"):
        admin.json(f"{kind} attach", "new", "new")
        admin.json(f"{kind} detach", "new", "new")
        admin.json(f"{kind} set-access", "new", "--bucket=pinned", "--access=write")
        admin.json(f"{kind} add-access", "new", "--bucket=second", "--access=read", "--prefix=a/")
        admin.json(f"{kind} remove-access", "new", "--bucket=pinned")
        admin.json(f"{kind} set-policy", "new", "inline", policy)
        admin.json(f"{kind} set-policy", "new", "inline", policy)
        admin.json(f"{kind} delete-policy", "new", "inline")
        admin.json(f"{kind} disable", "new")
        admin.json(f"{kind} enable", "new")
        admin.json(f"{kind} delete", "new", "--force")
    admin.json("policy delete", "new", "--force")
    admin.json("session rotate-seal")


def _own_keys(admin, user):
    key = admin.json("user create", user)
    admin.json("user attach", user, "SOSOwnKeysAccess")
    body = {"actions": [{"action": "ListAccessKeys"}]}
    reply = signed_request(admin.node, "POST /iam/own", body, key["secret_key"], key["access_key"])
    admin.observer.record_reply("POST /iam/own", "signed", reply)


def _issuer_commands(admin, url):
    admin.json("issuer create", url, "--audience=sos")
    admin.json("issuer set", url, "--audience=other")
    admin.json("issuer delete", url)
    admin.json("issuer create", url, "--audience=sos")
    admin.json("issuer set", url, "--audience=other")
    admin.json("issuer enable-sign-in", url, "--client-id=console")
    admin.json("issuer map", url, "--group=team", "--policy=SOSOwnKeysAccess")
    admin.json("issuer unmap", url, "--group=team")
    admin.json("session delete", "person", "--issuer", url, "--yes")
    admin.json("issuer disable-sign-in", url)
    admin.json("issuer delete", url)

"""Recognizes a misspelt action outside S3, whose own actions the parser checks. Pure.

A policy may name services and actions that SOS lacks. An unknown name therefore counts as misspelt
only if one keystroke separates it from a name that SOS evaluates, or if it misnames S3.
"""

from typing import Final

from sos.s3.access.actions import BUCKET, WITH_SOS_ACTIONS
from sos.s3.access.policy.kms_denies import KMS_ACTIONS
from sos.s3.access.policy.trust import TRUST_ACTIONS

IDENTITY: Final = "identity"
# Higher layers declare these actions. A test compares the lists with their declarations.
_IAM: Final = """
    addclientidtoopenidconnectprovider addusertogroup attachgrouppolicy attachrolepolicy
    attachuserpolicy createaccesskey creategroup createopenidconnectprovider createpolicy
    createpolicyversion createrole createuser deleteaccesskey deletegroup deletegrouppolicy
    deleteloginprofile deleteopenidconnectprovider deletepolicy deletepolicyversion deleterole
    deleterolepolicy deleteuser deleteuserpolicy detachgrouppolicy detachrolepolicy detachuserpolicy
    getgroup getgrouppolicy getloginprofile getopenidconnectprovider getpolicy getpolicyversion
    getrole getrolepolicy getuser getuserpolicy listaccesskeys listattachedgrouppolicies
    listattachedrolepolicies listattacheduserpolicies listentitiesforpolicy listgrouppolicies
    listgroups listgroupsforuser listinstanceprofilesforrole listmfadevices
    listopenidconnectproviders listopenidconnectprovidertags listpolicies listpolicytags
    listpolicyversions listrolepolicies listroles listroletags listservicespecificcredentials
    listsigningcertificates listsshpublickeys listuserpolicies listusers listusertags
    listvirtualmfadevices putgrouppolicy putrolepolicy putuserpolicy
    removeclientidfromopenidconnectprovider removeuserfromgroup setdefaultpolicyversion
    tagopenidconnectprovider tagpolicy tagrole taguser untagopenidconnectprovider untagpolicy
    untagrole untaguser updateaccesskey updateassumerolepolicy updategroup
    updateopenidconnectproviderthumbprint updaterole updateroledescription updateuser
"""
_ADMIN: Final = """
    addusertogroup attachuserorgrouppolicy createpolicy createserviceaccount createuser
    datausageinfo deletepolicy deleteuser disablegroup disableuser enablegroup enableuser
    getbucketquota getgroup getpolicy getuser listgroups listserviceaccounts listuserpolicies
    listusers removeserviceaccount removeuserfromgroup serverinfo setbucketquota
    updatepolicyassociation updateserviceaccount
"""
# The type of resource that each action applies to.
RESOURCE_TYPES: Final = {
    **WITH_SOS_ACTIONS,
    **dict.fromkeys(("s3:createbucket", "s3:listallmybuckets"), BUCKET),
    **dict.fromkeys(TRUST_ACTIONS, IDENTITY),
    **{f"iam:{name}": IDENTITY for name in _IAM.split()},
    **{f"admin:{name}": IDENTITY for name in _ADMIN.split()},
}
_OTHER_S3_SERVICES: Final = (
    "s3-object-lambda",
    "s3-outposts",
    "s3express",
    "s3files",
    "s3tables",
    "s3vectors",
)


def intended_action(action: str) -> str | None:
    """Return the action that the lower-case ``action`` is a misspelling of, or None."""
    service, _, name = action.partition(":")
    if action in RESOURCE_TYPES or action in KMS_ACTIONS or service in ("s3", "*"):
        return None
    if differs_by_one_keystroke(service, "s3") or misnames_s3(action):
        return f"s3:{name}"
    if service == "iam" and f"sts:{name}" in TRUST_ACTIONS:
        return f"sts:{name}"
    if "*" in name or "?" in name:
        return None
    evaluated = (*RESOURCE_TYPES, *KMS_ACTIONS)
    return next((known for known in evaluated if differs_by_one_keystroke(action, known)), None)


def misnames_s3(action: str) -> bool:
    """Whether the action's service is a longer name for S3, such as the AWS CLI's ``s3api``."""
    service = action.lower().partition(":")[0]
    return "s3" in service and service not in ("s3", *_OTHER_S3_SERVICES)


def differs_by_one_keystroke(typed: str, meant: str) -> bool:
    """Whether one character is added, missing, replaced, or swapped with the next."""
    if typed == meant or abs(len(typed) - len(meant)) > 1:
        return False
    while typed[:1] == meant[:1]:
        typed = typed[1:]
        meant = meant[1:]
    swapped = typed[1::-1] + typed[2:]
    return meant in (typed[1:], swapped) or meant[1:] in (typed, typed[1:])

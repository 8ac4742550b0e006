"""The actions whose holder can obtain further rights. Every report on access counts them. Pure."""

from typing import Final

from sos.s3.access.principals.principal import Principal

CREATE_KEY: Final = "iam:createaccesskey"
GRANTING_ACTIONS: Final = (
    *(
        f"iam:{verb}{kind}policy"
        for verb in ("put", "attach", "delete", "detach")  # A removed policy may have had a Deny.
        for kind in ("user", "group", "role")
    ),
    *("iam:addusertogroup", "iam:createpolicyversion", "iam:updateassumerolepolicy"),
    *("iam:setdefaultpolicyversion", "iam:removeuserfromgroup", "admin:removeuserfromgroup"),
    *("admin:createuser", "admin:createpolicy", "admin:attachuserorgrouppolicy"),
    *("admin:updatepolicyassociation", "admin:addusertogroup"),
    *(CREATE_KEY, "admin:createserviceaccount"),
)


def own_paths(principal: Principal) -> set[str]:
    """Return the ARN paths that name only the principal. ``CREATE_KEY`` on these adds no rights."""
    name = principal.context.get("aws:username")
    return {principal.arn.split(":", 5)[-1], f"user/{name}", f"user/*/{name}"}

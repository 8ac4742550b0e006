"""The commands that manage users, groups, roles, policies and OpenID Connect issuers."""

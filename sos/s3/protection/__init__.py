"""Describes a bucket's protection, carries it to another cluster or name, and compares it.

A bucket's *protection* is everything that controls access to it or prevents the loss of its data:
its policy, ACL, versioning, object lock, lifecycle rules, history and so on. Imports, restores,
forks and mirrors share these modules:

- ``description`` reads the protection of a bucket into a ``BucketProtection``.
- ``carrying`` translates a description for its destination, and ``merging`` adds Denies to it.
  ``guards`` lets it withhold the statements that depend on the caller's name, id or tags.
- ``comparison`` reports how the result differs from the original.
- ``mirrors`` and ``mirror_source`` apply these steps to the target and the source of a mirror.
- ``identity_rights``, ``session_rights`` and ``excess_rights`` compare the rights of users, roles
  and keys between the two sites of a mirror.

The modules use these terms:

- A *reference* is an account, user or role that a policy statement names.
- A reference is a *grant* if a caller gains by matching it: in an Allow, or as an exemption from a
  Deny. Every other reference is a *restriction*.
- A *namesake* is an account, user, role or key that has the same name in another cluster.
- A *holder* is a user, role, access key or sign-on group that has rights.
"""

"""Authorization: decides whether an authenticated or anonymous caller may perform an operation.

``authorizer`` checks the limits of the access key and starts a request's authorization.
``authorize`` then evaluates the required permissions (``actions``) against the bucket's policy and
ACLs (``permissions``), in the catalog view that answers the request. Read ``authorizer`` first.

``principals`` describes the caller, ``buckets`` a bucket's access settings, and ``policy`` the
policy language. ``history`` authorizes access to snapshots. ``reports`` explains the decisions.
"""

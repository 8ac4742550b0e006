"""The access settings of a bucket: ACLs, ownership controls and public access."""

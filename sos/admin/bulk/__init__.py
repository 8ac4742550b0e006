"""The bulk channel: encrypted streams between a tool and a gateway, through the admin port.

A signed ``POST /bulk/session`` upgrades its connection. The core authenticates and audits that
request, and sees no other byte of the session. ``relay`` (in the admin process) then copies bytes
between the client and a gateway. ``frames`` encrypts them from end to end, and ``server`` (in the
gateway) runs the calls that they carry. ``export`` has the calls that a backup makes, and
``snapshots`` keeps their catalog snapshots. The clients are in ``sos.tools.transfer``.

``mirror.compare`` serves ``sos mirror verify``. It takes a bucket, the key after which to continue
or a list of keys, and whether to read bodies. It returns the number of equal keys, the mismatches
and the next cursor.

These calls serve ``sos restore --missing``.

- ``missing.cluster``: The root account's canonical id, and the number of blobs.
- ``missing.blobs`` (Last blob id, or empty): Messages of ``[missing, number checked, last id]``,
  with ``[id, size]`` for each blob that no reachable member has. An erasure-coded blob can appear
  more than once.
- ``missing.names``: The request has messages with blob ids, in ascending order. The response has a
  message ``[bucket, key, version id, snapshots]`` for each version that uses one. An unfinished
  upload has an empty id. ``snapshots`` is null unless the version is part of the bucket's history.
- ``missing.store`` (Free bytes by node, or an empty map): The outcome of each of up to 1,000 blobs.
  The request has ``[id, bytes]`` for a blob of up to 256 KiB, or else ``[id, nil]``, raw frames and
  ``[true]``.
"""

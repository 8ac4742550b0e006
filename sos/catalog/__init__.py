"""The replicated state machine: buckets, objects, blobs, access keys and members.

- ``schema`` defines the commands, records and results, and their bytes.
- ``rules`` decides what each command does. It is pure and deterministic.
- ``store`` applies decisions to LMDB and provides read views.
- ``integrity`` detects and repairs corruption.
- ``placement`` chooses a blob's nodes, and ``redundancy`` says whether its replicas suffice.

Nodes with the same applied index have the same digests. A batch of entries and its applied index
are committed in one transaction. A record with an invalid checksum is never returned. The package
does not use Raft, sockets or clocks.

Read docs/internals/catalog.md first, and then ``store.writing.apply``.
"""

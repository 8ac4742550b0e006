"""SOS: a self-hosted S3 for one to a handful of machines whose compare-and-swap you can trust.

A node is one core process, which runs Raft and writes the catalog, and several gateway processes,
which serve S3. To follow a PUT or a GET, start with docs/internals/architecture.md.

The packages are listed by layer, highest first. A package imports only from lower layers, and
packages that share a number do not import each other. ``lint-imports`` enforces both rules.

19  ``cli``      The ``sos`` command line.
19  ``client``   The public wrapper of a boto3 client, for transactions and the change feed.
19  ``testing``  The public ``Cluster`` for users' tests, and the pytest plugin.
18  ``tools``    Backup, restore, import, prove, bench and verify, which run outside a node.
17  ``node``     The supervisor, core and gateway processes, and their wiring.
16  ``console``  The web console and its HTTP API.
15  ``admin``    The admin port and its client.
14  ``mirror``   Pulls mirrored buckets from their sources.
13  ``s3``       The S3 API: HTTP, authentication, authorization, routing and handlers.
12  ``cluster``  The core's logic: formation, membership, health, recovery and job scheduling.
11  ``workers``  A gateway's background jobs: resync, scrub, garbage collection and lifecycle.
10  ``service``  Bucket, object and multipart operations, on top of the catalog and the blob store.
 9  ``raft``     Consensus on a log of opaque commands.
 9  ``link``     The Unix socket between a gateway and its core.
 9  ``blob``     Immutable blobs: local storage, replication and verified reads.
 8  ``peer``     Authenticated connections between nodes.
 7  ``catalog``  The replicated state machine: its schema, its rules and its LMDB store.
 6  ``config``   Settings from flags, the environment and the TOML file.
 5  ``net``      Addresses, listeners, name resolution and TLS.
 4  ``host``     Files, memory, CPUs, threads and processes.
 3  ``status``   The status document and the rules of `sos doctor`.
 2  ``shared``   Values that both nodes and commands use, and the request signer.
 1  ``base``     Errors, limits, clocks, logs and metrics.
"""

from typing import Final

__version__: Final = "0.10.0"

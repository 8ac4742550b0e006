"""SOS: a self-hosted S3 for one to a handful of machines whose compare-and-swap you can trust.

A node is one core process, which runs Raft and writes the catalog, and several gateway processes,
which serve S3. To follow a PUT or a GET, start with docs/internals/architecture.md.

The packages are listed by layer, highest first. A package imports only from lower layers, and
packages that share a number do not import each other. ``lint-imports`` enforces both rules.

17  ``cli``      The ``sos`` command line.
17  ``client``   The public wrapper of a boto3 client, for transactions and the change feed.
17  ``testing``  The public ``Cluster`` for users' tests, and the pytest plugin.
16  ``tools``    Backup, restore, import, prove, bench and verify, which run outside a node.
15  ``node``     The supervisor, core and gateway processes, and their wiring.
14  ``console``  The web console and its HTTP API.
13  ``admin``    The admin port and its client.
12  ``mirror``   Pulls mirrored buckets from their sources.
11  ``s3``       The S3 API: HTTP, authentication, authorization, routing and handlers.
10  ``cluster``  The core's logic: formation, membership, health, recovery and job scheduling.
 9  ``workers``  A gateway's background jobs: resync, scrub, garbage collection and lifecycle.
 8  ``service``  Bucket, object and multipart operations, on top of the catalog and the blob store.
 7  ``raft``     Consensus on a log of opaque commands.
 7  ``link``     The Unix socket between a gateway and its core.
 7  ``blob``     Immutable blobs: local storage, replication and verified reads.
 6  ``peer``     Authenticated connections between nodes.
 5  ``catalog``  The replicated state machine: its schema, its rules and its LMDB store.
 4  ``config``   Settings from flags, the environment and the TOML file.
 3  ``net``      Addresses, listeners, name resolution and TLS.
 2  ``host``     Files, memory, CPUs, threads and processes.
 1  ``base``     Errors, limits, clocks, logs and metrics.
"""

from __future__ import annotations

from typing import Final

__version__: Final = "0.9.0"

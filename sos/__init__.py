"""SOS: a self-hosted S3 for one to a handful of machines whose compare-and-swap you can trust.

A node is one core process, which runs Raft and writes the catalog, and several gateway processes,
which serve S3. To follow a PUT or a GET, start with docs/internals/request-paths.md.

The packages are listed by layer, highest first. A package imports only from lower layers, and
packages that share a number do not import each other. ``lint-imports`` enforces both rules.

12  ``cli``      The ``sos`` command line.
12  ``client``   The public wrapper of a boto3 client, for transactions and the change feed.
12  ``testing``  The public ``Cluster`` for users' tests, and the pytest plugin.
11  ``tools``    ``sos prove`` and ``sos verify``.
10  ``node``     The supervisor, core and gateway processes, and their wiring.
 9  ``cluster``  The core's logic: formation, membership, health, recovery and job scheduling.
 9  ``workers``  A gateway's background jobs: resync, scrub, garbage collection and lifecycle.
 8  ``s3``       The S3 API: HTTP, authentication, authorization, routing and handlers.
 8  ``admin``    The admin port and its client.
 7  ``service``  Bucket, object and multipart operations, on top of the catalog and the blob store.
 6  ``raft``     Consensus on a log of opaque commands.
 6  ``link``     The Unix socket between a gateway and its core.
 6  ``blob``     Immutable blobs: local storage, replication and verified reads.
 5  ``catalog``  The replicated state machine: its schema, its rules and its LMDB store.
 4  ``config``   Settings from flags, the environment and the TOML file.
 3  ``net``      Addresses, listeners, name resolution and TLS.
 2  ``host``     Files, memory, CPUs, threads and processes.
 1  ``base``     Errors, limits, clocks, logs and metrics.
"""

from __future__ import annotations

from typing import Final

__version__: Final = "0.6.0"

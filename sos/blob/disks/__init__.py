"""Several disks in one node, as its gateways use them. See docs/internals/blob-lifecycle.md.

The core decides the state of each disk (``sos.cluster.disks``) and writes it to the ``record``.
Each gateway follows the record (``attached``), and picks a disk for each blob (``choice``).
"""

"""The bulk channel: encrypted streams between a tool and a gateway, through the admin port.

A signed ``POST /bulk/session`` upgrades its connection. The core authenticates and audits that
request, and sees no other byte of the session. ``relay`` (in the admin process) then copies bytes
between the client and a gateway. ``frames`` encrypts them from end to end, and ``server`` (in the
gateway) runs the calls that they carry. ``export`` has the calls that a backup makes, and
``snapshots`` keeps their catalog snapshots. The clients are in ``sos.tools.transfer``.
"""

"""The core process, which runs Raft, writes the catalog and answers admin requests.

Read ``lifecycle`` first: it starts and stops the core. ``startup`` opens the data directory,
``wiring`` builds the components, and ``replica`` drives them. ``periodic`` and ``leader_tasks``
have the recurring work. ``link_handler`` answers the gateways, and ``admin_backend`` the admin
port.
"""

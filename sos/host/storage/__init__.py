"""The ``Disk`` through which durable files are written, and the volumes behind it."""

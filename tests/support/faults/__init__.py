"""Fault injectors for disks, networks and processes. Read ``simdisk`` and ``links`` first."""

"""The operating system as a node uses it: files, memory, CPUs, threads and processes.

Read ``storage.disk_interface`` first. All durable files are written through it, so that tests can
substitute a simulated disk.
"""

"""CPUs, threads and the event loop."""

"""The images under a private Docker engine, and the units under systemd."""

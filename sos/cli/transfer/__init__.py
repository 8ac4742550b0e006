"""The commands that copy data in and out: backup, restore and import."""

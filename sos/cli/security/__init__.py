"""The commands for accounts, access keys and encryption."""

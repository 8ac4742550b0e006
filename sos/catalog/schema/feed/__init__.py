"""The records and commands of the change feed and of event notifications. Pure."""

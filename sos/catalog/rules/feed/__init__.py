"""The rules of the change feed and of event notifications. Pure."""

"""The pinned interface of the last release, and the features that the upgrade test uses."""

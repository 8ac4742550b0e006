"""Real applications, with the recipes of `docs/guides/applications.md`."""

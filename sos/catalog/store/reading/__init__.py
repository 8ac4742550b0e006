"""The read path: ``views`` shows the catalog at one log position."""

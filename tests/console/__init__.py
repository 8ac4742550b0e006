"""The web console, end to end in Chromium against real nodes."""

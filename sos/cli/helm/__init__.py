"""`sos helm`: the commands that the Helm chart's jobs run."""

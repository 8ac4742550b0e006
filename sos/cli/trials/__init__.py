"""The commands for trying a store: demo, bench and prove."""

"""The built-in key-value state machine with its client, and the dict that it freezes for snapshots."""

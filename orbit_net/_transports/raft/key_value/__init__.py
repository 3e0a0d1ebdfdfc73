"""The built-in key-value state machine, the dict that it freezes for snapshots, and its client, watches and locks."""

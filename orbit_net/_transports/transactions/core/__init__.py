"""The coordinator and the participants of two-phase commit as sans-IO state machines, with messages and records."""

"""Applies committed entries to the state machine, and wakes the callers that wait for them."""

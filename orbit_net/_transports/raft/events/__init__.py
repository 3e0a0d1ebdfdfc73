"""Tells the log, the event handlers and the observers of changes of the leader, the term and the members."""

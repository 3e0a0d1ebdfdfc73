"""The checks before a change of members, and of the members and addresses that a program has listed."""

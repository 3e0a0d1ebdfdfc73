"""The participant whose data, votes and locks are in a program's PostgreSQL database. It imports no driver."""

"""Detection of flaky tests under CPU load and random process pauses."""

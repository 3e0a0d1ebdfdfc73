"""A multi-process bank built on distributed transactions."""

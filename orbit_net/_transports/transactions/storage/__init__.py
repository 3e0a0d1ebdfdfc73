"""The decision log and the vote log, and the files of a transaction folder."""

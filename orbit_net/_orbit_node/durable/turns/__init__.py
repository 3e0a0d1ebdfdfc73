"""Runs one turn of an actor: load, run, decide and save, alone or in a transaction."""

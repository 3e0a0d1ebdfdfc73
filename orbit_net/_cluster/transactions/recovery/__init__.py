"""Recovery for the two-phase commit participants that a program implements itself."""

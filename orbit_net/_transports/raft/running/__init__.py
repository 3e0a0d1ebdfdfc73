"""The task that runs the core: its turns, its clock, and its watch on the disk."""

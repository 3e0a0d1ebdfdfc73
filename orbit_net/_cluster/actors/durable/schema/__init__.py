"""The schema check: describes each class's stored form, and keeps a node from misreading stored state."""

"""A node's configuration: its keys and sections, and how they are read from code, files and the environment."""

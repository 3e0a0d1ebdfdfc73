"""The services behind the command line that an ``OrbitNode`` and an ``EmbeddedNode`` share."""

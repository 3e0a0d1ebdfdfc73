"""TLS: its settings, credentials and trust anchors, and the encrypted byte stream."""

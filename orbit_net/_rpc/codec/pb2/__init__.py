"""Runs compiled encoders and decoders on the classes of pure-Python google.protobuf."""

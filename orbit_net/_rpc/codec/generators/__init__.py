"""Generates and compiles the binary encoder, the decoder and the ``==`` of a message class."""

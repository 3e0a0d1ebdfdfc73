"""Protobuf binary and JSON codecs, compiled to Python functions for each message class."""

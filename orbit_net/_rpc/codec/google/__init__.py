"""The bridge between generated messages and google.protobuf, and the features that need it."""

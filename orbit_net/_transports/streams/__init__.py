"""The streaming transport: both ends of the streams that carry invocations, their messages and their limits."""

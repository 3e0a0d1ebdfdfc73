"""The streams that carry invocations between nodes: both ends, their messages and their limits."""

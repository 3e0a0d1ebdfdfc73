"""Gets an invocation to the node that owns its actor: lookup, forwarding, retries and deadlock detection."""

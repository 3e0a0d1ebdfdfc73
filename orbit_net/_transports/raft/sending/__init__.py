"""Carries a node's messages to its peers: over gRPC, or over the three methods of Orbit-RS's transport."""

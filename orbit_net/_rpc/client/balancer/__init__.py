"""Client-side load balancing."""

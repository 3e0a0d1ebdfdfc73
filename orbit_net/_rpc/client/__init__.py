"""The gRPC client: channels, calls, retries, name resolution, load balancing and connection pools."""

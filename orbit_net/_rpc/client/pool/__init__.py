"""A connection pool for many endpoints, with circuit breakers and statistics."""

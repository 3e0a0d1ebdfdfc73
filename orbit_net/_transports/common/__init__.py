"""What the four transports share: values, authentication, the write-ahead log, PostgreSQL and the resolvers."""

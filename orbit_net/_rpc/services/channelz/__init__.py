"""The channelz service (gRFC A14)."""

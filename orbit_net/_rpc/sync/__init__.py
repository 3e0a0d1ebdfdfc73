"""The blocking API, which runs the async client and server on a background event loop thread."""

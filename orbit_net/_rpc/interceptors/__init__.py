"""The bundled interceptors: authentication, deadlines, concurrency limits, request validation and call logging."""

"""The bundled interceptors: authentication, deadlines, concurrency limits and call logging."""

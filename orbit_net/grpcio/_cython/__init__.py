"""The names of grpcio's C extension that other packages import."""

"""The commands that generate or inspect code, and those of the grpcio adapter. They need no ``cli`` extra."""

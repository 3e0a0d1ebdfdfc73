"""The parts of ``soak_streams.py``: the server and client processes, and the checks on their reports."""

"""Two-phase commit as sans-IO state machines for the coordinator and the participants, with their messages and
records.
"""

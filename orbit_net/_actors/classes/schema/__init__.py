"""The schema check: describes each class's stored form, and keeps a node from misreading stored state.

Start with :mod:`.guard`, which explains the design and runs the check when a node starts.

:mod:`.deployment` runs the check for the command ``orbit-net state check``. That command compares the classes with the
schemas of a cluster, or with those in a schema file (:mod:`.file`). It also checks that callers of the previous release
can still call the methods (:mod:`.interfaces`).
"""

"""The schema check: describes each class's stored form, and keeps a node from misreading stored state.

Start with :mod:`.guard`, which explains the design and runs the check when a node starts. :mod:`.deployment` runs it
for ``orbit-net state check``, also against a schema file (:mod:`.file`), and adds a comparison of the methods that
callers use (:mod:`.interfaces`).
"""

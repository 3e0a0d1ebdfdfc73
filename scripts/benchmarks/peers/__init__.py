"""The measured programs. Each is imported only in the worker process that runs it.

A program is a module or an object with two async context managers. ``serve()`` yields an address, and
``connect(address)`` yields the argument of the shared workloads, or else a dict of the program's own workloads.
"""

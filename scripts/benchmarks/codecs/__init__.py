"""Codec benchmark against other protobuf implementations, in interleaved rounds with one process each.

rows      the messages, as bytes
classes   the classes of each implementation, generated into a temporary folder
worker    the measured process
table     the run, its medians, and its text
"""

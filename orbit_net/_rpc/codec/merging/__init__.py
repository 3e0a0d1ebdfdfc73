"""Runs another library's parser in steps, by passing it the input in pieces.

cutting      the algorithm
betterproto  its use for betterproto and betterproto2
buf          for Buf's protobuf-py
google       for google.protobuf
choice       the self-check, and the fallback to one step
"""

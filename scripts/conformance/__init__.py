"""The official protobuf conformance runner, and a testee for it.

runner     finds the runner, or fetches it into a folder that git ignores
testee     the program that the runner talks to, over its standard input and output
pb2_testee the same for the classes of pure-Python google.protobuf
command    generates the messages, runs the runner, prints what it found
"""

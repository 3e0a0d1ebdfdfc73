"""One client's effect on a server and on its other clients. The benchmark and the stress tests share this package.

inputs   the expensive and abusive requests (data)
sender   the client that sends one of them in a loop
server   the measured process
trial    one server, one sender and one ordinary client
"""

"""The benchmark: one run writes a file of samples, from which the benchmark page and the README's table are generated.

    sections     the peers and workloads that are measured together (data)
    peers        the clients, servers and clusters under measurement
    isolation    abusive clients, and their effect on a server
    whole        transactions and Raft writes, with the CPU time of all nodes
    workloads    the load that a client generates
    worker       the measured process
    processes    worker process management
    repetitions  the interleaved measurement of a section
    page         the samples as Markdown
    command      the command line

``profile`` shows where the time of a call goes.
"""

"""CPU time per call and per message of gRPC runtimes, each side by itself, as ratios from one run.

How it works: for every round and every *peer* (a runtime on an event loop) a fresh pair of processes is started, one
server and one client, joined by one connection over loopback TCP. The pair warms up and is then measured on every
*workload*. Peers alternate inside a round, so background load affects them equally; a cell of the table
is the median over the rounds. The processes are controlled over their standard input and output, never over gRPC, and
this costs the event loop under measurement nothing.

    tables       the workloads, peers and comparisons of each table (data)
    workloads    client workloads, written against the interface of ``echo``
    peers        that interface for each runtime
    worker       the measured process
    processes    worker process management
    rounds       the interleaved run
    machine      the machine description
    report       medians, ratios, the JSON document
    text         the same as text and Markdown
    chart        the same as SVG
    command      the command line

See also ``growth`` with ``growth_report`` (what a call costs among thousands), ``workers`` (several server
processes), ``durable`` (durable actors on each store) and ``profile`` (where the time of a call goes).
"""

"""The chaos test (``dhp-sidecar chaos``). One run of it is called a storm.

Stock A2A clients run tasks while agents, sidecars and hosts are killed on a seeded schedule, and the recorded
history is checked afterwards. The tool sees sidecars only from outside and has its own checking code: it imports
none of the product's rules, stores or servers. Heavy imports wait until a storm begins.

    command     the command; arguments: its options; rounds: the rounds of both commands; run: one round
    plan        the parameters of a storm; topology: its hosts; processes: their startup
    schedule    the seeded schedule of process and network faults
    injector    fault injection and restarts; network: the simulated network; clocks: clock jumps
    workload    the clients' workload; client: one SDK client and the capture of its responses
    agent       the agent; script: its deterministic output and its payment service; slots: its count of turns
    reviews     the operator, who accepts the output of tasks whose agent died before their Task was read
    history     the log of all operations, events and faults
    checks      the invariants of the history and of the databases, and leak detection
    report      the statistics
    workers     the same test for workers' stores: ``dhp-chaos``
"""

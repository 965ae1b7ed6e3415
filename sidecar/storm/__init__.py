"""The chaos test (``dhp-sidecar chaos``). One run of it is called a storm.

Stock A2A clients run tasks while agents, sidecars and hosts are killed on a seeded schedule, and the recorded
history is checked afterwards. The tool sees sidecars only from outside and has its own checking code: it imports
none of the product's rules, stores or servers. Heavy imports wait until a storm begins.

    command     the command and its rounds; arguments: its options
    topology    the hosts and their processes
    plan        the parameters of a storm
    faults      the seeded fault schedule; links: the same for the network
    world       fault injection and restarts; hosts, switch: the simulated network; clocks: clock jumps
    clients     the client workload; wire, wiretap: one SDK client and the capture of its responses
    script      the agents' deterministic output; actor: the agent; bank: its payment service
    history     the log of all operations, events and faults
    checker     the invariants of a history; record, fold, sights, errors: its helpers
    files       checks of the hosts' databases; harms: lost, repeated and forked tasks; growth: leaks
    report      the statistics
    workers     the same test for workers' stores: ``dhp-chaos``
"""

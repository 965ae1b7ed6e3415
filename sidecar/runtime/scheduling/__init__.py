"""When a task may run: the slots at the agent, and the durable queue for tasks that find none."""

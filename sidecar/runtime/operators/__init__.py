"""Work for operators: their orders, forks and retries, alerts about stopped tasks, and periodic purges."""

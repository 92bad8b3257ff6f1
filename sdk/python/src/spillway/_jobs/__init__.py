"""Job queues, submitted jobs, and the waits for their results."""

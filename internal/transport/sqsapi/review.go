package sqsapi

// run carries out the action. If that may change a queue's settings, the server compares the queue with its configuration file.
func (c *call) run() error {
	name := c.changedQueue()
	if name == "" {
		return c.action.run(c)
	}
	c.x.ReviewOnSuccess(c.token, name)
	return c.x.Guarded(c.token, name, func() error { return c.action.run(c) })
}

// changedQueue returns the name of the queue whose settings the action may change, or "".
func (c *call) changedQueue() string {
	switch c.action.name {
	case "CreateQueue":
		if c.token.Authorize(c.in.QueueName) == nil { // other callers only look a queue up
			return c.in.QueueName
		}
	case "DeleteQueue", "SetQueueAttributes", "TagQueue", "UntagQueue", "AddPermission", "RemovePermission":
		return c.q.name
	}
	return ""
}
